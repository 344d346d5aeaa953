//! DTM's transaction types and their names on the wire.

use std::str::FromStr;

use crate::Error;

/// What DTM calls `trans_type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The coordinator calls actions, and compensations if one fails.
    Saga,
    /// The client calls each try, and the coordinator calls confirm or cancel.
    Tcc,
    /// The client prepares; the coordinator commits or rolls back.
    Xa,
    /// The coordinator calls actions until they succeed.
    Message,
    /// The client runs every step; the coordinator stores its progress and resumes it.
    Workflow,
}

impl Kind {
    /// Returns the name used on the wire.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Saga => "saga",
            Self::Tcc => "tcc",
            Self::Xa => "xa",
            Self::Message => "msg",
            Self::Workflow => "workflow",
        }
    }

    /// Returns the `op` that runs or commits a branch.
    #[must_use]
    pub fn forward(self) -> &'static str {
        match self {
            Self::Saga | Self::Message | Self::Workflow => "action",
            Self::Tcc => "confirm",
            Self::Xa => "commit",
        }
    }

    /// Returns the `op` with which the coordinator undoes a branch, if this type has one.
    #[must_use]
    pub fn backward(self) -> Option<&'static str> {
        match self {
            Self::Saga => Some("compensate"),
            Self::Tcc => Some("cancel"),
            Self::Xa => Some("rollback"),
            Self::Message | Self::Workflow => None,
        }
    }
}

impl FromStr for Kind {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let mut all = [
            Self::Saga,
            Self::Tcc,
            Self::Xa,
            Self::Message,
            Self::Workflow,
        ]
        .into_iter();
        all.find(|kind| kind.as_str() == text).ok_or_else(|| {
            Error::Invalid(format!(
                "trans_type is '{text:.40}'; send saga, tcc, xa, msg or workflow"
            ))
        })
    }
}
