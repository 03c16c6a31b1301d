//! How clients reach the cluster, and with which certificate.

use crate::error::Error;
use client::{Connector, Leaders};
use daemon::identity_directory::{Holder, IdentityDirectory};
use tls::Credentials;

/// The viewleaders, and in an encrypted cluster the certificate of an operator.
#[derive(Clone, Debug)]
pub(crate) struct ClusterAccess {
    pub(crate) viewleaders: Vec<String>,
    /// `None` without encryption.
    pub(crate) identity: Option<IdentityDirectory>,
}

impl ClusterAccess {
    pub(crate) fn without_encryption(viewleaders: &[String]) -> ClusterAccess {
        ClusterAccess { viewleaders: viewleaders.to_vec(), identity: None }
    }

    /// Calls for one client. Each has credentials of its own, and must renew them by itself.
    ///
    /// # Errors
    /// If an address is invalid or the certificate can't be read.
    pub(crate) fn leaders(&self) -> Result<Leaders, Error> {
        let credentials = Credentials::default();
        if let Some(directory) = &self.identity {
            let unusable = |why: String| Error::Machine { action: "use the operator's certificate".to_owned(), why };
            let file = directory.read(Holder::User).map_err(|error| unusable(error.to_string()))?;
            let file = file.ok_or_else(|| unusable("there is none".to_owned()))?;
            credentials.install_file(&file).map_err(|error| unusable(error.to_string()))?;
        }
        Ok(Leaders::through(Connector::new(None, credentials), &self.viewleaders)?)
    }
}
