//! What a client needs besides its requests: a first view, and a certificate that stays valid.

use crate::error::Error;
use crate::transport::leaders::Leaders;
use std::time::Duration;
use tls::Identity;
use tokio::time::Instant;
use types::View;

/// How long a server may take to start, when a client and its server are started together.
const SERVER_START_MAX: Duration = Duration::from_secs(1);
/// A client that lives no longer than this, such as a single command, needs no new certificate.
const SHORT_LIFE: Duration = Duration::from_secs(1);
/// How often a client without encryption looks whether it has a certificate now.
const ENCRYPTION_CHECK_EVERY: Duration = Duration::from_secs(1);
/// The pause before the viewleaders are asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Waits for a cluster that is just being created, or that elects a leader.
pub(super) async fn first_view(leaders: &Leaders, timeout: Duration) -> Result<View, Error> {
    let started = Instant::now();
    let why = format!("no answer within {} s", timeout.as_secs_f64());
    let mut error = Error::NoViewleader { addresses: leaders.addresses(), why };
    loop {
        let (left, silences) = (timeout.saturating_sub(started.elapsed()), leaders.servers().contact().silences());
        match tokio::time::timeout(left, leaders.try_view()).await {
            Ok(Ok(view)) => return Ok(view),
            Ok(Err(newer)) => error = newer,
            // An attempt that the timeout cuts short says less than the one before it.
            Err(_) => {}
        }
        let has_met_silence = leaders.servers().contact().silences() > silences;
        if started.elapsed() + RETRY_PAUSE >= patience_for(&error, has_met_silence, timeout) {
            return Err(error);
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// How long, from the first attempt on, the client waits for this error to go away.
fn patience_for(error: &Error, has_met_silence: bool, timeout: Duration) -> Duration {
    match error {
        Error::ViewleaderUnavailable { .. } => timeout,
        // P106 (names): the first attempts may only look up the names, and measure the distance.
        Error::NoViewleader { .. } if has_met_silence => timeout,
        Error::NoViewleader { .. } => timeout.min(SERVER_START_MAX),
        _ => Duration::ZERO,
    }
}

/// Long-running clients of an encrypted cluster get new certificates in time, and follow a change of its authority.
pub(super) async fn keep_credentials(leaders: Leaders) {
    let connector = leaders.relaying_connector();
    // Clients of a running cluster get certificates when it is moved to TLS.
    while !connector.credentials.are_installed() {
        tokio::time::sleep(ENCRYPTION_CHECK_EVERY).await;
    }
    let identity = connector.credentials.certificate().and_then(|certificate| certificate.identity);
    // Servers that are clients of others get their certificates elsewhere. Without a certificate, the client has a token.
    if matches!(identity, Some(Identity::User(_)) | None) {
        tokio::time::sleep(SHORT_LIFE).await;
        match wire::credentials::keep_valid(&connector, leaders.sender(), || leaders.viewleaders(), |_| {}).await {}
    }
}
