//! Exit codes, and the one-line error message of a failing process.

use std::fmt;
use std::process::ExitCode;

/// The exit codes. Scripts depend on the numbers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Exit {
    /// 0: success.
    Done,
    /// 1: not found, or a condition did not hold.
    NotFound,
    /// 2: the command line or the settings are invalid.
    Usage,
    /// 3: no quorum, no leader, no connection, or a problem with this machine.
    Unavailable,
    /// 4: the outcome is unknown; the operation may or may not take effect.
    Unknown,
    /// 5: the operation was refused.
    Denied,
    /// 70: a bug in the program.
    Bug,
    /// The exit code of another program that was run for the user.
    Other(u8),
}

impl Exit {
    pub fn code(self) -> u8 {
        match self {
            Exit::Done => 0,
            Exit::NotFound => 1,
            Exit::Usage => 2,
            Exit::Unavailable => 3,
            Exit::Unknown => 4,
            Exit::Denied => 5,
            Exit::Bug => 70,
            Exit::Other(code) => code,
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> ExitCode {
        ExitCode::from(exit.code())
    }
}

/// Why a process ends early: an exit code for scripts and a message for people.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failure {
    pub exit: Exit,
    /// One line: what failed, where, and what to do next. Empty if nothing needs to be printed.
    pub message: String,
}

impl Failure {
    pub fn new(exit: Exit, message: impl Into<String>) -> Failure {
        Failure { exit, message: message.into() }
    }

    /// The command line or a setting is invalid.
    pub fn usage(message: impl Into<String>) -> Failure {
        Failure::new(Exit::Usage, message)
    }

    /// Something that the program needs is not available.
    pub fn unavailable(message: impl Into<String>) -> Failure {
        Failure::new(Exit::Unavailable, message)
    }

    /// A situation that should be impossible.
    pub fn bug(message: impl Into<String>) -> Failure {
        Failure::new(Exit::Bug, message)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Failure {}

/// Errors without an exit code of their own count as problems with this machine.
impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Failure {
        match error.downcast::<Failure>() {
            Ok(failure) => failure,
            Err(error) => Failure::unavailable(format!("{error:#}")),
        }
    }
}

/// Joins the lines of a message, for errors of libraries that span several lines.
pub fn one_line(message: &str) -> String {
    message.lines().map(str::trim).filter(|line| !line.is_empty()).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against error messages that span several lines, which scripts would take for several errors.
    #[test]
    fn messages_become_one_line() {
        assert_eq!(one_line("a\n  b\n\nc"), "a b c");
    }

    /// Guards against failures that lose their exit code when converted through anyhow.
    #[test]
    fn a_failure_keeps_its_code_through_anyhow() {
        let failure = Failure::usage("no");
        assert_eq!(Failure::from(anyhow::Error::new(failure.clone())), failure);
        assert_eq!(Failure::from(anyhow::anyhow!("x")).exit, Exit::Unavailable);
    }
}
