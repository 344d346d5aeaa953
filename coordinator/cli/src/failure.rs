//! The errors of commands, and their exit codes.

use std::{fmt, process::ExitCode};

/// A command's failure, with a one-sentence message for the user.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// A usage error, with exit code 2.
    Usage(String),
    /// A valid command that failed, with exit code 1.
    Failed(String),
    /// A valid command that failed, with a custom exit code.
    Exit(u8, String),
    /// The result was already printed to stdout and reports a problem. The exit code is 1.
    Shown(String),
}

impl Failure {
    /// Creates the error for a valid command that failed.
    pub(crate) fn failed(reason: impl fmt::Display) -> Self {
        Self::Failed(reason.to_string())
    }

    /// Creates a usage error.
    pub(crate) fn usage(reason: impl fmt::Display) -> Self {
        Self::Usage(reason.to_string())
    }

    /// Returns the exit code, which is never 0.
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
