//! Errors, and the exit codes that they map to.

use std::{fmt::Display, path::Path};

use serde::Serialize;

/// The table of exit codes in `--help`.
pub(crate) const EXIT_CODES: &str = "\
Exit codes:
  0  Success
  1  Any other failure, such as a file that cannot be read
  2  Invalid usage, or a change that was not confirmed
  3  Authentication failed, or the user lacks the right
  4  The node is unreachable or unavailable; nothing was changed
  5  The request was rejected, or its subject does not exist; nothing was changed
  6  The outcome is unknown, or the change is still in progress; it is safe to repeat, except a split
  7  A check found problems";

/// The exit codes of failures. Scripts rely on the numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exit {
    Failed = 1,
    Usage = 2,
    Denied = 3,
    Unreachable = 4,
    Rejected = 5,
    OutcomeUnknown = 6,
    Problems = 7,
}

/// The reason why a command failed. As JSON, it looks like an error of the API.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Failure {
    #[serde(skip)]
    pub(crate) exit: Exit,
    pub(crate) code: String,
    pub(crate) message: String,
    /// What to do on the command line, if the message does not say.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) hint: Option<&'static str>,
}

pub(crate) type Result<T = ()> = std::result::Result<T, Failure>;

impl Exit {
    pub(crate) fn because(self, message: impl Display) -> Failure {
        let code = match self {
            Self::Failed => "failed",
            Self::Usage => "usage",
            Self::Denied => "unauthenticated",
            Self::Unreachable => "unreachable",
            Self::Rejected => "rejected",
            Self::OutcomeUnknown => "outcome-unknown",
            Self::Problems => "problems-found",
        };
        Failure { exit: self, code: code.to_owned(), message: message.to_string(), hint: None }
    }
}

impl Failure {
    pub(crate) fn file(path: &Path, error: impl Display) -> Self {
        Exit::Failed.because(format!("{}: {error}", path.display()))
    }

    pub(crate) fn hint(self, hint: &'static str) -> Self {
        Self { hint: Some(hint), ..self }
    }
}

/// Returns the result of a check that found `count` problems.
pub(crate) fn problems(count: usize) -> Result {
    match count {
        0 => Ok(()),
        1 => Err(Exit::Problems.because("found 1 problem")),
        _ => Err(Exit::Problems.because(format!("found {count} problems"))),
    }
}
