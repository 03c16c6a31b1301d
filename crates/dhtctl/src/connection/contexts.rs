//! Contexts: clusters that this user works with, each with the token or certificate that identifies the user there.
//! They are in `~/.config/ringleader/contexts.json`, which only the user can read.

use daemon::input::client_settings::user_directory;
use daemon::{Exit, Failure};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{DirBuilder, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

const FILE: &str = "contexts.json";
const FILE_BYTES_MAX: usize = 1 << 20;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Contexts {
    /// The name of the context that commands use.
    pub(crate) current: Option<String>,
    pub(crate) contexts: BTreeMap<String, Context>,
}

/// A cluster.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Context {
    pub(crate) leaders: Vec<String>,
    /// `None` in a cluster without users.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) token: Option<String>,
    /// Where the user's certificate is. It is renewed there, so the context keeps no copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) identity_dir: Option<PathBuf>,
}

impl std::fmt::Debug for Context {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Context({:?}, token: {})", self.leaders, self.token.is_some())
    }
}

impl Contexts {
    /// Without a file, there are none.
    pub(crate) fn read() -> Result<Contexts, Failure> {
        match user_directory("XDG_CONFIG_HOME", ".config") {
            Some(directory) => Contexts::read_from(&directory.join(FILE)),
            None => Ok(Contexts::default()),
        }
    }

    fn read_from(path: &Path) -> Result<Contexts, Failure> {
        let unusable = |why: String| Failure::usage(format!("cannot use {}: {why}", path.display()));
        let text = match daemon::input::read_text(path, FILE_BYTES_MAX) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Contexts::default()),
            Err(error) => return Err(unusable(error.to_string())),
        };
        let mode = std::fs::metadata(path).map_err(|error| unusable(error.to_string()))?.permissions().mode();
        if mode & 0o077 != 0 {
            return Err(unusable(
                "other users can read the tokens in it; get new ones, and run chmod 600 on it".to_owned(),
            ));
        }
        serde_json::from_str(&text).map_err(|error| unusable(format!("{error}; correct it, or delete it")))
    }

    pub(crate) fn write(&self) -> Result<PathBuf, Failure> {
        let directory = user_directory("XDG_CONFIG_HOME", ".config")
            .ok_or_else(|| Failure::usage("cannot keep a context: neither HOME nor XDG_CONFIG_HOME is set"))?;
        let path = directory.join(FILE);
        match self.write_to(&path) {
            Ok(()) => Ok(path),
            Err(error) => Err(Failure::new(Exit::Unavailable, format!("cannot write {}: {error}", path.display()))),
        }
    }

    fn write_to(&self, path: &Path) -> io::Result<()> {
        if let Some(directory) = path.parent() {
            DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        }
        // Written beside the file and renamed, so that a crash leaves the old tokens or the new ones.
        let new = path.with_extension("new");
        let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&new)?;
        // The file may be left from an earlier attempt.
        file.set_permissions(Permissions::from_mode(0o600))?;
        file.write_all(format!("{}\n", serde_json::to_string_pretty(self)?).as_bytes())?;
        file.sync_all()?;
        std::fs::rename(&new, path)
    }

    /// The context with this name, or the current one. Without a current one, there may be none.
    pub(crate) fn find(mut self, name: Option<&str>) -> Result<Option<Context>, Failure> {
        let Some(name) = name.or(self.current.as_deref()) else { return Ok(None) };
        match self.contexts.remove(name) {
            Some(context) => Ok(Some(context)),
            None => Err(Failure::usage(format!("there is no context {name:?}; dhtctl context list shows all"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against tokens that other users can read.
    #[test]
    fn only_the_user_can_read_tokens() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("new").join(FILE);
        assert_eq!(Contexts::read_from(&path), Ok(Contexts::default()));
        let context =
            Context { leaders: vec!["a:1".into()], token: Some("rl_0123456789abcdef".into()), identity_dir: None };
        let contexts =
            Contexts { current: Some("prod".into()), contexts: [("prod".to_owned(), context.clone())].into() };
        contexts.write_to(&path).unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(Contexts::read_from(&path), Ok(contexts.clone()));
        assert!(!format!("{contexts:?}").contains("rl_"), "a token in a debug message");
        std::fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
        assert!(Contexts::read_from(&path).unwrap_err().message.contains("chmod 600"));
        assert_eq!(contexts.clone().find(None), Ok(Some(context)));
        assert!(contexts.find(Some("test")).is_err());
        assert_eq!(Contexts::default().find(None), Ok(None));
    }
}
