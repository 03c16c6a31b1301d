//! The certificate of the person who uses this program.

use daemon::Failure;
use daemon::identity_directory::{Holder, IdentityDirectory};
use tls::Credentials;

/// The credentials of the person who works here; none if there is no file.
pub(crate) fn user_credentials(directory: &IdentityDirectory) -> Result<Credentials, Failure> {
    let credentials = Credentials::default();
    if let Some(file) = directory.read(Holder::User)? {
        let unusable =
            |error| Failure::usage(format!("can't use the certificate in {}: {error}", directory.path().display()));
        credentials.install_file(&file).map_err(unusable)?;
    }
    Ok(credentials)
}
