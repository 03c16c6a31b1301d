//! The defaults of a client. They come from the variables and files that `dhtctl` reads, by the same code.

use crate::errors::InvalidError;
use client::Token;
use input::client_settings::{self, LEADERS_DEFAULT, TIMEOUT_DEFAULT, are_local, usual_identity_directory};
use pyo3::prelude::*;
use std::path::PathBuf;

const IDENTITY_FILE: &str = "user.json";

/// An empty variable counts as missing.
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|text| !text.is_empty())
}

fn path_variable(name: &str) -> Option<PathBuf> {
    std::env::var_os(name).filter(|path| !path.is_empty()).map(|path| input::expand_home(path.into()))
}

/// The addresses in the given lists, or else in `DHT_LEADERS`.
#[pyfunction]
pub(crate) fn find_leaders(given: Option<Vec<String>>) -> PyResult<Vec<String>> {
    let addresses = match (given, variable("DHT_LEADERS")) {
        (Some(lists), _) => input::addresses("leaders", &lists),
        (None, Some(list)) => input::addresses("DHT_LEADERS", &[list]),
        (None, None) if variable("DHT_CONTEXT").is_some() => {
            Err("DHT_CONTEXT is only for dhtctl; set DHT_LEADERS, or give leaders".to_owned())
        }
        (None, None) => Ok(vec![LEADERS_DEFAULT.to_owned()]),
    };
    addresses.map_err(InvalidError::new_err)
}

#[pyfunction]
pub(crate) fn find_token() -> PyResult<Option<String>> {
    let token = client_settings::find_token(path_variable("DHT_TOKEN_FILE").as_deref(), Token::parse);
    Ok(token.map_err(InvalidError::new_err)?.map(|token| token.reveal().to_owned()))
}

/// In seconds.
#[pyfunction]
pub(crate) fn find_timeout() -> PyResult<f64> {
    let text = variable("DHT_TIMEOUT").unwrap_or_else(|| TIMEOUT_DEFAULT.to_owned());
    let timeout =
        input::duration(&text).map_err(|why| InvalidError::new_err(format!("DHT_TIMEOUT is {text}: {why}")))?;
    Ok(timeout.as_secs_f64())
}

/// The text of the user's certificate file. A directory that was named must have one, unless there is a token.
#[pyfunction]
#[expect(clippy::needless_pass_by_value, reason = "a list can't be borrowed from Python")]
pub(crate) fn find_identity(given: Option<PathBuf>, leaders: Vec<String>, has_token: bool) -> PyResult<Option<String>> {
    let named = given.or_else(|| path_variable("DHT_IDENTITY_DIR"));
    let is_required = named.is_some() && !has_token;
    let directory = named.or_else(|| usual_identity_directory().filter(|_| !are_local(&leaders)));
    let file = directory.map(|directory| directory.join(IDENTITY_FILE)).filter(|file| is_required || file.exists());
    let Some(file) = file else { return Ok(None) };
    let unreadable = |error| InvalidError::new_err(format!("can't read {}: {error}", file.display()));
    std::fs::read_to_string(&file).map(Some).map_err(unreadable)
}
