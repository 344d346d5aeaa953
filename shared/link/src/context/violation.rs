//! The mistakes that could commit half of a transaction. Each rolls it back instead.

/// The kinds of violation.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Violation {
    FailedCall,
    UnconfirmedCall,
    FailedFunction,
    FailedAction,
    FailedWrite,
    DiscardedWrite,
    UnretriedConflict,
    PendingWork,
    LateWork,
    OlderLocalTransaction,
    OlderWrite,
    LostXid,
    IdleRedirect,
    ErrorAfterWrite,
    RefusalAfterWrite,
}

impl Violation {
    const fn remedy(self) -> &'static str {
        match self {
            Self::FailedCall => "let the error through, or make the call inside `local`",
            Self::UnconfirmedCall => {
                "add or upgrade Accede's layer in that service, let gateways pass the x-accede- \
                 headers, or make the call inside `local`"
            }
            Self::FailedFunction => "let the error through, or use propagation = \"requires_new\"",
            Self::FailedAction => "let the error through",
            Self::FailedWrite => "let the error through, or use a savepoint",
            Self::DiscardedWrite => "commit it, or undo its writes with a savepoint",
            Self::UnretriedConflict => "leave conflicts to `retry`",
            Self::PendingWork => "await it first",
            Self::LateWork => "do it before the handler returns, or inside `local`",
            Self::OlderLocalTransaction => "begin the global transaction first",
            Self::OlderWrite => {
                "begin the global transaction first, give it a key, or claim a job inside `local`"
            }
            Self::LostXid => "hook the caller's client, or make the call inside `local`",
            Self::IdleRedirect => {
                "authenticate the call, use the final URL, or respond with a 2xx status"
            }
            Self::ErrorAfterWrite => "a repeated request would write twice",
            Self::RefusalAfterWrite => "validate before you write",
        }
    }

    /// Returns the reason for the rollback, which is `what` happened and the remedy.
    pub(crate) fn reason(self, what: &str) -> String {
        format!("{what}; {}", self.remedy())
    }
}
