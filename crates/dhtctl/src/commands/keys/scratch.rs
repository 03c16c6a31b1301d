//! `print`, `set`, `get` and `query_all_keys`: the scratch memory of one storage node, chosen with `--server`. It has nothing to
//! do with the cluster's keys, which `setr` and `getr` use.

use crate::connection::client_errors::to_failure;
use crate::connection::global_flags::GlobalFlags;
use crate::terminal::output::print as show;
use clap::Args;
use client::{Scratch, Sender};
use daemon::{Exit, Failure};
use serde_json::{Value, json};

#[derive(Clone, Debug, Args)]
pub(crate) struct PrintFlags {
    #[arg(required = true)]
    words: Vec<String>,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct SetFlags {
    name: String,
    value: String,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct GetFlags {
    name: String,
}

fn server(globals: &GlobalFlags) -> Result<Scratch, Failure> {
    // No context knows single servers.
    let token = globals.given_token()?;
    let connector = globals.connector(&[globals.server().to_owned()], token.as_ref(), globals.identity_dir.clone())?;
    let server = Scratch::at(globals.server(), &connector, globals.timeout).map_err(to_failure)?;
    Ok(server.on_behalf_of(token.map_or(Sender::Unnamed, Sender::Token)))
}

/// In other stores, `set` and `get` are for the real keys.
fn require_server(globals: &GlobalFlags, command: &str) -> Result<(), Failure> {
    if globals.server.is_some() {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "use `setr` and `getr` for the cluster's keys; `{command}` is for the scratch memory of one node, which is lost at its \
         restart, and needs --server HOST:PORT"
    )))
}

pub(crate) async fn print(globals: &GlobalFlags, flags: PrintFlags) -> Result<Exit, Failure> {
    let text = flags.words.join(" ");
    server(globals)?.print(text.clone()).await.map_err(to_failure)?;
    show(globals.output, || format!("{} printed: {text}", globals.server()), || json!({ "printed": text }), Vec::new)
}

pub(crate) async fn set(globals: &GlobalFlags, flags: SetFlags) -> Result<Exit, Failure> {
    let SetFlags { name, value } = flags;
    require_server(globals, "set")?;
    server(globals)?.set(name.clone(), value).await.map_err(to_failure)?;
    let text = || format!("set {name} in the scratch memory of {}", globals.server());
    show(globals.output, text, || json!({ "name": name, "outcome": "done" }), Vec::new)
}

pub(crate) async fn get(globals: &GlobalFlags, flags: GetFlags) -> Result<Exit, Failure> {
    let name = flags.name;
    require_server(globals, "get")?;
    let Some(value) = server(globals)?.get(name.clone()).await.map_err(to_failure)? else {
        let message = format!("{name} is not in the scratch memory of {}; getr reads the cluster", globals.server());
        return Err(Failure::new(Exit::NotFound, message));
    };
    show(globals.output, || value.clone(), || json!({ "name": name, "value": value }), || vec![value.clone()])
}

pub(crate) async fn query_all_keys(globals: &GlobalFlags) -> Result<Exit, Failure> {
    let entries = server(globals)?.list().await.map_err(to_failure)?;
    let line = |(name, value): &(String, String)| format!("{name}\t{value}");
    let lines: Vec<String> = entries.iter().map(line).collect();
    let json = || entries.iter().map(|(name, value)| json!({ "name": name, "value": value })).collect::<Value>();
    if lines.is_empty() {
        return show(globals.output, || "the scratch memory is empty".to_owned(), json, Vec::new);
    }
    show(globals.output, || lines.join("\n"), json, || lines.clone())
}
