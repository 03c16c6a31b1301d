//! A new cluster begins with its authority, which `dhtctl cert init` creates on the host of the first viewleader.

use crate::Failure;
use crate::security::identity_directory::{Holder, IdentityDirectory};
use std::time::Duration;
use tls::{Authority, Identity, PrivateKey, now_s};
use types::ClusterId;

/// Of the first certificates, unless the operator chooses another time.
pub const VALID: Duration = Duration::from_secs(90 * 24 * 3600);

/// Creates one in `directory`, and certificates for this host and for the user `admin`.
///
/// # Errors
/// If the directory has an authority already, or can't be written.
pub async fn create(directory: &IdentityDirectory, valid: Duration) -> Result<(), Failure> {
    let cluster = random()?.iter().take(16).fold(0, |number, byte| number << 8 | u128::from(*byte));
    write(directory, ClusterId::drawn(cluster), "admin", valid).await.map(drop)
}

/// As [`create`], for a cluster that exists and has lost its authority. Replaces what the directory has of the old one.
///
/// # Errors
/// If the directory has the authority of another cluster, or can't be written.
pub async fn create_for(directory: &IdentityDirectory, cluster: ClusterId, user: &str) -> Result<Authority, Failure> {
    write(directory, cluster, user, VALID).await
}

async fn write(
    directory: &IdentityDirectory,
    cluster: ClusterId,
    user: &str,
    valid: Duration,
) -> Result<Authority, Failure> {
    let _lock = directory.lock().await?;
    if directory.authority()?.is_some_and(|authority| authority.cluster() != cluster) {
        return Err(Failure::usage(format!(
            "{} has the authority of another cluster; choose another --identity-dir, or replace that authority: dhtctl cert \
             rotate",
            directory.path().display()
        )));
    }
    let authority = Authority::create(cluster, now_s()).map_err(|error| broken(&error))?;
    let host = random()?.iter().take(8).map(|byte| format!("{byte:02x}")).collect();
    for (holder, identity) in [(Holder::Host, Identity::Host(host)), (Holder::User, Identity::User(user.to_owned()))] {
        let credentials = authority.credentials(&identity, valid, now_s()).map_err(|error| broken(&error))?;
        directory.write(holder, &credentials)?;
    }
    // Last, because it tells that everything is there.
    directory.write_authority(&authority)?;
    Ok(authority)
}

fn random() -> Result<[u8; 32], Failure> {
    Ok(tls::fingerprint(PrivateKey::generate().map_err(|error| broken(&error))?.public_key()))
}

fn broken(error: &tls::Error) -> Failure {
    Failure::unavailable(format!("can't create an authority: {error}"))
}
