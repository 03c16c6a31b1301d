//! How a process gets its certificate, and keeps it valid.

use crate::connection::{endpoint, is_untrusted, root_cause, status_text};
use crate::convert::{Malformed, malformed, required};
use crate::sender::signed;
use crate::timing::JOIN_ANSWER_MAX;
use crate::v1::identity_client::IdentityClient;
use crate::{Connector, v1};
use bytes::Bytes;
use std::convert::Infallible;
use std::time::Duration;
use tls::{Credentials, CredentialsFile, JoinToken, PrivateKey, fingerprint};
use types::access::Sender;
use types::{ErrorCode, Trust};

/// The pause before the next viewleader is asked for credentials.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

impl From<&Trust> for v1::Trust {
    fn from(trust: &Trust) -> v1::Trust {
        let revocation =
            |(identity, until_s): (&String, &u64)| v1::Revocation { identity: identity.clone(), until_s: *until_s };
        v1::Trust {
            generation: trust.generation,
            authorities: trust.authorities.clone(),
            revoked: trust.revoked.iter().map(revocation).collect(),
            accepts_plain: trust.accepts_plain,
        }
    }
}

impl From<v1::Trust> for Trust {
    fn from(trust: v1::Trust) -> Trust {
        Trust {
            generation: trust.generation,
            authorities: trust.authorities,
            revoked: trust.revoked.into_iter().map(|revoked| (revoked.identity, revoked.until_s)).collect(),
            accepts_plain: trust.accepts_plain,
        }
    }
}

/// The trust, and the holder's certificate with the one of its authority.
///
/// # Errors
/// [`Malformed`] if one of them is missing.
pub fn from_wire(credentials: v1::Credentials) -> Result<(Trust, Vec<Bytes>), Malformed> {
    let trust = Trust::from(required(credentials.trust, "whom to trust")?);
    if trust.authorities.is_empty() || credentials.certificates.is_empty() {
        return Err(malformed("the credentials lack a certificate"));
    }
    Ok((trust, credentials.certificates))
}

/// Why a host was not admitted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NotEnrolled {
    /// Ask again, or ask another viewleader.
    Yet(String),
    Ever(String),
}

/// Asks the viewleader at `address` to admit this host. The answer is the host's certificate for `key`.
///
/// # Errors
/// [`NotEnrolled`].
pub async fn enrol(address: &str, token: &JoinToken, key: &PrivateKey) -> Result<CredentialsFile, NotEnrolled> {
    let credentials = Credentials::pinned(token.authority()).map_err(|error| NotEnrolled::Ever(error.to_string()))?;
    let endpoint = endpoint(address).map_err(NotEnrolled::Ever)?;
    let asking = async {
        let channel = Connector::new(None, credentials).expecting_viewleader().connect(&endpoint).await;
        let channel = channel.map_err(|error| match is_untrusted(&error) {
            // The server has not seen the token.
            true => NotEnrolled::Ever(format!(
                "the join token is for another cluster than {address}, or for an authority that was replaced; create a new \
                 token there"
            )),
            false => NotEnrolled::Yet(root_cause(&error)),
        })?;
        let (secret, public_key) = (token.secret().to_vec().into(), key.public_key().to_vec().into());
        let reply = IdentityClient::new(channel).enrol(v1::EnrolRequest { secret, public_key }).await;
        let reply = reply.map_err(|status| NotEnrolled::Yet(status_text(&status)))?.into_inner();
        match reply.error {
            Some(error) if ErrorCode::from_number(error.code) == ErrorCode::Refused => {
                Err(NotEnrolled::Ever(error.message))
            }
            Some(error) => Err(NotEnrolled::Yet(error.message)),
            None => Ok(reply.credentials),
        }
    };
    let answer = tokio::time::timeout(JOIN_ANSWER_MAX, asking).await;
    let answer = answer.map_err(|_| NotEnrolled::Yet("it does not answer".to_owned()))??;
    let received = required(answer, "the certificate").and_then(from_wire);
    let (trust, chain) = received.map_err(|error| NotEnrolled::Yet(error.to_string()))?;
    // The connection was to the right cluster, so this can only be a mistake there.
    if !trust.authorities.iter().any(|authority| fingerprint(authority) == token.authority()) {
        return Err(NotEnrolled::Ever(
            "the cluster has another authority than the token; create a new token".to_owned(),
        ));
    }
    Ok(CredentialsFile::new(&trust, key, &chain))
}

/// Keeps the credentials of `connector` valid as long as this runs. `addresses` are those of the viewleaders. `changed` is
/// called after each change, for example to store them.
pub async fn keep_valid(
    connector: &Connector,
    sender: &Sender,
    mut addresses: impl FnMut() -> Vec<String>,
    mut changed: impl FnMut(&Credentials),
) -> Infallible {
    for index in 0usize.. {
        let addresses = addresses();
        if let Some(address) = addresses.get(index % addresses.len().max(1))
            && let Err(why) = follow(connector, sender, address, &mut changed).await
        {
            tracing::debug!(address, why, "no new credentials from this viewleader");
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    std::future::pending().await
}

/// Gets new credentials once, from the first of the viewleaders that has this generation of the trust, or a later one.
///
/// # Errors
/// One line with the last reason.
pub async fn renew(
    connector: &Connector,
    sender: &Sender,
    addresses: &[String],
    generation: u64,
) -> Result<(), String> {
    let mut failure = "there is no viewleader to ask".to_owned();
    for address in addresses {
        let renewing = async {
            let mut updates = subscribe(connector, sender, address).await?;
            // This viewleader may be a little behind.
            loop {
                install_next(connector, &mut updates).await?;
                if connector.credentials.generation() >= generation {
                    return Ok::<(), String>(());
                }
            }
        };
        match tokio::time::timeout(JOIN_ANSWER_MAX, renewing).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(why)) => failure = format!("{address}: {why}"),
            Err(_) => failure = format!("{address} does not answer"),
        }
    }
    Err(failure)
}

async fn follow(
    connector: &Connector,
    sender: &Sender,
    address: &str,
    changed: &mut impl FnMut(&Credentials),
) -> Result<Infallible, String> {
    let mut updates = subscribe(connector, sender, address).await?;
    loop {
        install_next(connector, &mut updates).await?;
        changed(&connector.credentials);
    }
}

/// A client without a certificate only hears whom to trust.
async fn subscribe(
    connector: &Connector,
    sender: &Sender,
    address: &str,
) -> Result<tonic::Streaming<v1::Credentials>, String> {
    let public_key = connector.credentials.key().map(|key| key.public_key().to_vec()).unwrap_or_default();
    let channel = connector.expecting_viewleader().connect(&endpoint(address)?).await;
    let channel = channel.map_err(|error| root_cause(&error))?;
    let request = signed(sender, v1::FollowRequest { public_key: public_key.into() });
    let updates = IdentityClient::new(channel).follow(request).await;
    Ok(updates.map_err(|status| status_text(&status))?.into_inner())
}

async fn install_next(connector: &Connector, updates: &mut tonic::Streaming<v1::Credentials>) -> Result<(), String> {
    let update = loop {
        let update = updates.message().await.map_err(|status| status_text(&status))?;
        let update = update.ok_or("the stream has ended")?;
        // A viewleader that is behind may still trust somebody who was locked out.
        if update.trust.as_ref().is_some_and(|trust| trust.generation >= connector.credentials.generation()) {
            break update;
        }
    };
    let installed = match connector.credentials.key() {
        None => {
            let trust = required(update.trust, "whom to trust").map_err(|error| error.to_string())?;
            connector.credentials.install_trust(trust.into())
        }
        Some(key) => {
            let (trust, chain) = from_wire(update).map_err(|error| error.to_string())?;
            connector.credentials.install(trust, key, chain)
        }
    };
    installed.map_err(|error| error.to_string())
}
