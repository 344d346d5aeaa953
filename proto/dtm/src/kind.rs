//! The kinds of transactions, and their words.

use std::str::FromStr;

use crate::Error;

/// What DTM calls `trans_type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The coordinator calls actions, and compensations if one fails.
    Saga,
    /// The client tries; the coordinator confirms or cancels.
    Tcc,
    /// The client prepares; the coordinator commits or rolls back.
    Xa,
    /// The coordinator calls actions until they succeed.
    Message,
    /// The client does everything; the coordinator keeps its progress and resumes it.
    Workflow,
}

impl Kind {
    /// As on the wire.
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

    /// The `op` that takes a branch forward.
    #[must_use]
    pub fn forward(self) -> &'static str {
        match self {
            Self::Saga | Self::Message | Self::Workflow => "action",
            Self::Tcc => "confirm",
            Self::Xa => "commit",
        }
    }

    /// The `op` with which the coordinator takes a branch back, if it ever does.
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
