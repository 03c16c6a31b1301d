//! A new cluster begins with its authority, which `dhtctl cert init` creates on the host of the first viewleader.

use crate::Failure;
use crate::security::identity_directory::{Holder, IdentityDirectory};
use std::time::Duration;
use tls::{Authority, Identity, PrivateKey, now_s};
use types::ClusterId;

/// Of the first certificates.
const VALID: Duration = Duration::from_secs(90 * 24 * 3600);

/// Creates one in `directory`, and certificates for this host and for the user `admin`.
///
/// # Errors
/// If the directory has an authority already, or can't be written.
pub async fn create(directory: &IdentityDirectory) -> Result<(), Failure> {
    let broken = |error: tls::Error| Failure::unavailable(format!("can't create an authority: {error}"));
    let _lock = directory.lock().await?;
    if directory.authority()?.is_some() {
        return Err(Failure::usage(format!(
            "{} has the authority of another cluster; choose another --identity-dir, or replace that authority: dhtctl cert \
             rotate",
            directory.path().display()
        )));
    }
    let random = tls::fingerprint(PrivateKey::generate().map_err(broken)?.public_key());
    let cluster = random.iter().take(16).fold(0, |number, byte| number << 8 | u128::from(*byte));
    let authority = Authority::create(ClusterId(cluster), now_s()).map_err(broken)?;
    let host = random.iter().skip(16).take(8).map(|byte| format!("{byte:02x}")).collect();
    let holders = [(Holder::Host, Identity::Host(host)), (Holder::User, Identity::User("admin".to_owned()))];
    for (holder, identity) in holders {
        directory.write(holder, &authority.credentials(&identity, VALID, now_s()).map_err(broken)?)?;
    }
    // Last, because it tells that everything is there.
    Ok(directory.write_authority(&authority)?)
}
