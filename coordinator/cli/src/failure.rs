//! The errors of commands, and their exit codes.

use std::{fmt, process::ExitCode};

/// A failure as one sentence for people.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The command was used wrongly: exit code 2.
    Usage(String),
    /// The command was right and did not succeed: exit code 1.
    Failed(String),
    /// The same with another exit code.
    Exit(u8, String),
    /// The result is on stdout, and is bad news: exit code 1.
    Shown(String),
}

impl Failure {
    /// The command was right and did not succeed.
    pub(crate) fn failed(reason: impl fmt::Display) -> Self {
        Self::Failed(reason.to_string())
    }

    /// The command was used wrongly.
    pub(crate) fn usage(reason: impl fmt::Display) -> Self {
        Self::Usage(reason.to_string())
    }

    /// Never 0.
    pub(crate) fn code(&self) -> u8 {
        match self {
            Self::Failed(_) | Self::Shown(_) => 1,
            Self::Usage(_) => 2,
            Self::Exit(code, _) => *code,
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Usage(reason)
            | Self::Failed(reason)
            | Self::Exit(_, reason)
            | Self::Shown(reason) => f.write_str(reason),
        }
    }
}

impl From<&Failure> for ExitCode {
    fn from(failure: &Failure) -> Self {
        Self::from(failure.code())
    }
}
