//! The directory in which a host keeps its credentials. All servers and users of the host may share one.
//!
//! ```text
//! host.json        the host's own certificate: it may become a storage node or a viewleader
//! user.json        the certificate of the person who works here
//! user.pem         the same for curl --cert
//! authorities.pem  for curl --cacert, and to import into browsers
//! authority.json   the authority itself, only on the host that has created it
//! ```

use crate::Error;
use crate::process::data_directory::{create_durably, write_atomically};
use rustix::fs::{FlockOperation, Mode, flock};
use rustix::process::umask;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use tls::{Authority, CredentialsFile};

const AUTHORITY: &str = "authority.json";

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IdentityDirectory {
    path: PathBuf,
}

/// Whose credentials a file contains.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Holder {
    Host,
    User,
}

impl Holder {
    fn file(self) -> &'static str {
        match self {
            Holder::Host => "host.json",
            Holder::User => "user.json",
        }
    }
}

#[derive(Serialize, Deserialize)]
struct AuthorityFile {
    /// Both are in hexadecimal, because only this program reads them.
    certificate: String,
    key: String,
}

impl IdentityDirectory {
    /// The directory at `path`, or else the usual one of this user. `None` if the user has no home directory.
    pub fn new(path: Option<PathBuf>) -> Option<IdentityDirectory> {
        path.or_else(input::client_settings::usual_identity_directory).map(|path| IdentityDirectory { path })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// `None` if there are none.
    ///
    /// # Errors
    /// [`Error::Io`], [`Error::Credentials`].
    pub fn read(&self, holder: Holder) -> Result<Option<CredentialsFile>, Error> {
        self.read_file(holder.file())
    }

    /// # Errors
    /// [`Error::Io`].
    pub fn write(&self, holder: Holder, credentials: &CredentialsFile) -> Result<(), Error> {
        self.write_file(holder.file(), credentials)?;
        if holder == Holder::User {
            write_atomically(&self.path.join("user.pem"), credentials.for_curl().as_bytes())?;
        }
        write_atomically(&self.path.join("authorities.pem"), credentials.authorities().as_bytes())
    }

    /// The authority that was created here.
    ///
    /// # Errors
    /// [`Error::Io`], [`Error::Credentials`].
    pub fn authority(&self) -> Result<Option<Authority>, Error> {
        let Some(AuthorityFile { certificate, key }) = self.read_file(AUTHORITY)? else { return Ok(None) };
        let damaged = |reason: String| Error::Credentials { path: self.path.join(AUTHORITY), reason };
        let bytes = |text: &str| from_hex(text).ok_or_else(|| damaged("it is damaged".to_owned()));
        let authority = Authority::from_parts(&bytes(&certificate)?, &bytes(&key)?);
        authority.map(Some).map_err(|error| damaged(error.to_string()))
    }

    /// # Errors
    /// [`Error::Io`].
    pub fn write_authority(&self, authority: &Authority) -> Result<(), Error> {
        let certificate = to_hex(authority.certificate());
        self.write_file(AUTHORITY, &AuthorityFile { certificate, key: to_hex(authority.key().pkcs8()) })
    }

    /// Waits until no other process of this host changes the directory. The lock ends when the file is dropped.
    ///
    /// # Errors
    /// [`Error::Io`].
    pub async fn lock(&self) -> Result<File, Error> {
        let directory = self.clone();
        let locked = tokio::task::spawn_blocking(move || directory.lock_blocking()).await;
        locked.unwrap_or_else(|error| {
            Err(Error::Io { action: "lock", path: self.path.clone(), source: io::Error::other(error) })
        })
    }

    /// As [`IdentityDirectory::write`], beside other processes of this host. One of them may have stored newer credentials.
    ///
    /// # Errors
    /// As there.
    pub async fn replace(&self, holder: Holder, credentials: CredentialsFile) -> Result<(), Error> {
        let _lock = self.lock().await?;
        match self.read(holder)? {
            Some(stored) if stored.generation() > credentials.generation() => Ok(()),
            _ => self.write(holder, &credentials),
        }
    }

    fn lock_blocking(&self) -> Result<File, Error> {
        self.create()?;
        let path = self.path.join("LOCK");
        let locked = File::create(&path).and_then(|file| {
            flock(&file, FlockOperation::LockExclusive)?;
            Ok(file)
        });
        locked.map_err(|source| Error::Io { action: "lock", path, source })
    }

    /// Only this user may read what is in it.
    fn create(&self) -> Result<(), Error> {
        umask(Mode::from_raw_mode(0o077));
        create_durably(&self.path)
    }

    fn read_file<T: for<'a> Deserialize<'a>>(&self, name: &str) -> Result<Option<T>, Error> {
        let path = self.path.join(name);
        let text = match std::fs::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(Error::Io { action: "read", path, source }),
        };
        let content = serde_json::from_slice(&text);
        content.map(Some).map_err(|error| Error::Credentials { path, reason: error.to_string() })
    }

    fn write_file(&self, name: &str, content: &impl Serialize) -> Result<(), Error> {
        self.create()?;
        let path = self.path.join(name);
        let text = serde_json::to_vec_pretty(content)
            .map_err(|error| Error::Credentials { path: path.clone(), reason: error.to_string() })?;
        write_atomically(&path, &text)
    }
}

fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digits = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
    text.as_bytes().chunks(2).map(digits).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;
    use types::ClusterId;

    /// Guards against other users of the machine who read the authority's key, and against a key that is read wrongly.
    #[test]
    fn the_authority_is_private() {
        let root = tempfile::tempdir().unwrap();
        let directory = IdentityDirectory::new(Some(root.path().join("identity"))).unwrap();
        assert_eq!(directory.authority().unwrap(), None);
        let authority = Authority::create(ClusterId(7), 1_800_000_000).unwrap();
        directory.write_authority(&authority).unwrap();
        assert_eq!(directory.authority().unwrap(), Some(authority));
        let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(directory.path()), mode(&directory.path().join(AUTHORITY))), (0o700, 0o600));
        std::fs::write(directory.path().join(AUTHORITY), "{}").unwrap();
        assert!(matches!(directory.authority(), Err(Error::Credentials { .. })));
    }
}
