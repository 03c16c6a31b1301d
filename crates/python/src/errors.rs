//! Turns the client's errors into the exceptions of `ringleader._errors`.

use client::Error;
use pyo3::{PyErr, import_exception};
use types::ErrorCode;

import_exception!(ringleader._errors, CompactedError);
import_exception!(ringleader._errors, ConditionFailedError);
import_exception!(ringleader._errors, ConflictError);
import_exception!(ringleader._errors, DeniedError);
import_exception!(ringleader._errors, FencedError);
import_exception!(ringleader._errors, ForkError);
import_exception!(ringleader._errors, InvalidError);
import_exception!(ringleader._errors, LockHeldError);
import_exception!(ringleader._errors, LostError);
import_exception!(ringleader._errors, SnapshotLostError);
import_exception!(ringleader._errors, UnavailableError);
import_exception!(ringleader._errors, UnknownOutcomeError);

/// It doesn't enter the interpreter: the exception is created when it is raised.
#[expect(clippy::needless_pass_by_value, reason = "it is for `map_err`")]
pub(crate) fn exception(error: Error) -> PyErr {
    let text = error.to_string().replace("--leaders", "leaders or DHT_LEADERS");
    match error {
        Error::Unknown { .. } | Error::CoordinationUnknown { .. } => UnknownOutcomeError::new_err(text),
        Error::Invalid(_) | Error::Usage(_) | Error::NotDone { code: ErrorCode::Invalid, .. } => {
            InvalidError::new_err(text)
        }
        Error::NotDone { code: ErrorCode::Refused, .. } => DeniedError::new_err(text),
        Error::NotDone { code: ErrorCode::Conflict, .. } => ConflictError::new_err(text),
        Error::NotDone { code: ErrorCode::SnapshotLost, .. } => SnapshotLostError::new_err(text),
        Error::Fenced { .. } => FencedError::new_err(text),
        Error::Held { .. } => LockHeldError::new_err(text),
        Error::LeaseGone { .. } => LostError::new_err(text),
        Error::Compacted { .. } => CompactedError::new_err(text),
        Error::NotDone { .. }
        | Error::NoViewleader { .. }
        | Error::NotAServer { .. }
        | Error::ViewleaderUnavailable { .. }
        | Error::NotBootstrapped { .. } => UnavailableError::new_err(text),
    }
}
