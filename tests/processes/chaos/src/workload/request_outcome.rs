//! The outcome of a client operation: done, not done or unknown.

use client::Error;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum RequestOutcome<T> {
    Done(T),
    /// It had no effect and never will.
    NotDone,
    /// It may have taken effect, or may still do so.
    Unknown,
}

impl<T> RequestOutcome<T> {
    /// The same outcome as a type of the checkers.
    pub(crate) fn checked(&self) -> check::Outcome {
        match self {
            RequestOutcome::Done(_) => check::Outcome::Done,
            RequestOutcome::NotDone => check::Outcome::NotDone,
            RequestOutcome::Unknown => check::Outcome::Unknown,
        }
    }

    pub(crate) fn of(answer: Result<T, Error>) -> RequestOutcome<T> {
        match answer {
            Ok(answer) => RequestOutcome::Done(answer),
            Err(Error::Unknown { .. } | Error::CoordinationUnknown { .. }) => RequestOutcome::Unknown,
            Err(_) => RequestOutcome::NotDone,
        }
    }
}
