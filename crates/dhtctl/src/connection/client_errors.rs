//! Exit codes and names for the errors of the client library.

use client::Error;
use daemon::{Exit, Failure};
use serde_json::{Value, json};
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;
use types::ErrorCode;

#[allow(clippy::needless_pass_by_value, reason = "for map_err")]
pub(crate) fn to_failure(error: Error) -> Failure {
    let mut message = error.to_string();
    if matches!(&error, Error::NoViewleader { addresses, .. } if is_unused_default(addresses)) {
        message += "; to try things out, run `dhtctl playground` in another terminal";
    }
    Failure::new(exit_code(&error), message)
}

/// Whether the user has named no cluster, and no server runs on this machine.
fn is_unused_default(addresses: &str) -> bool {
    let default = SocketAddr::from(([127, 0, 0, 1], 39000));
    let connect = || TcpStream::connect_timeout(&default, Duration::from_millis(100));
    addresses == default.to_string() && connect().is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
}

fn exit_code(error: &Error) -> Exit {
    match error {
        Error::Invalid(_) | Error::Usage(_) => Exit::Usage,
        Error::Unknown { .. } | Error::CoordinationUnknown { .. } => Exit::Unknown,
        Error::NotDone { code: ErrorCode::Refused, .. } => Exit::Denied,
        Error::Fenced { .. } => Exit::Denied,
        Error::Held { .. } => Exit::NotFound,
        Error::LeaseGone { .. } => Exit::NotFound,
        Error::NotDone { code: ErrorCode::Internal, .. } => Exit::Bug,
        Error::NoViewleader { .. }
        | Error::NotAServer { .. }
        | Error::ViewleaderUnavailable { .. }
        | Error::NotBootstrapped { .. }
        | Error::Compacted { .. }
        | Error::NotDone { .. } => Exit::Unavailable,
    }
}

/// What `--output json` prints for a request that failed.
pub(crate) fn error_json(error: &Error) -> Value {
    json!({
        "outcome": if matches!(error, Error::Unknown { .. }) { "unknown" } else { "not_done" },
        "error": error_kind(error),
        "message": error.to_string(),
        "safe_to_retry": error.is_safe_to_retry(),
    })
}

/// The name of an error in JSON results and benchmarks.
pub(crate) fn error_kind(error: &Error) -> &'static str {
    match error {
        Error::Invalid(_) => "invalid",
        Error::Usage(_) => "usage",
        Error::Unknown { .. } | Error::CoordinationUnknown { .. } => "unknown",
        Error::NoViewleader { .. } | Error::NotAServer { .. } | Error::ViewleaderUnavailable { .. } => "no_viewleader",
        Error::NotBootstrapped { .. } => "not_bootstrapped",
        Error::Compacted { .. } => "compacted",
        Error::Fenced { .. } => "fenced",
        Error::Held { .. } => "held",
        Error::LeaseGone { .. } => "lease_gone",
        Error::NotDone { code, .. } => match code {
            ErrorCode::Unknown => "unknown",
            ErrorCode::NotPrimary => "not_primary",
            ErrorCode::Unavailable => "unavailable",
            ErrorCode::Overloaded => "overloaded",
            ErrorCode::DeadlineExceeded => "deadline_exceeded",
            ErrorCode::StampTooOld => "stamp_too_old",
            ErrorCode::Invalid => "invalid",
            ErrorCode::WrongCluster => "wrong_cluster",
            ErrorCode::ShuttingDown => "shutting_down",
            ErrorCode::Damaged => "damaged",
            ErrorCode::NotBootstrapped => "not_bootstrapped",
            ErrorCode::NoLeader => "no_leader",
            ErrorCode::Refused => "refused",
            ErrorCode::Internal => "internal",
            ErrorCode::Conflict => "conflict",
            ErrorCode::DiskFull => "disk_full",
            ErrorCode::SnapshotLost => "snapshot_lost",
        },
    }
}

pub(crate) fn namespace_failure(error: etcd_front::Error) -> Failure {
    use etcd_front::Error;
    let exit = match error {
        Error::Store(error) => return to_failure(error),
        Error::Missing(_) | Error::Exists(_) | Error::OtherTenant(_) | Error::Credentials(_) => Exit::NotFound,
        Error::NewerFormat(_) => Exit::Usage,
        Error::Authority(_)
        | Error::Damaged(..)
        | Error::Incomplete(_)
        | Error::TooLarge(_)
        | Error::Interrupted(_)
        | Error::Source { .. } => Exit::Unavailable,
    };
    Failure::new(exit, error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a script that repeats a write because it takes an unknown outcome for a failure.
    #[test]
    fn an_unknown_outcome_has_its_own_exit_code() {
        let not_done = |code| Error::NotDone { code, message: String::new() };
        assert_eq!(exit_code(&Error::Unknown { message: String::new() }), Exit::Unknown);
        assert_eq!(exit_code(&not_done(ErrorCode::Unavailable)), Exit::Unavailable);
        assert_eq!(exit_code(&not_done(ErrorCode::Refused)), Exit::Denied);
        assert_eq!(exit_code(&not_done(ErrorCode::Internal)), Exit::Bug);
        assert_eq!(exit_code(&Error::Invalid(String::new())), Exit::Usage);
        assert_eq!(exit_code(&Error::NotBootstrapped { registered: 2, expected: 3 }), Exit::Unavailable);
    }
}
