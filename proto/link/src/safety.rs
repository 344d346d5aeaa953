//! The safety level, which decides what happens after a violation: a mistake that could commit half
//! of a transaction.
//!
//! At level 1, the transaction rolls back. Without a level it commits, and each kind of violation
//! logs one warning. The level belongs to the process. Set it with `ACCEDE_SAFETY=1`, or with
//! `safety(1)` on the builder of the client or of the agent.

use std::sync::atomic::{AtomicU32, Ordering};

use accede_proto::{Xid, checks};

/// A bit for each kind of violation that has been logged.
static WARNED: AtomicU32 = AtomicU32::new(0);

/// This version does not know the safety level, so it cannot keep that level's promises.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a level that this version knows; set ACCEDE_SAFETY to 1, or upgrade Accede")]
pub struct UnknownLevel(String);

fn parse(level: &str) -> Result<bool, UnknownLevel> {
    match level {
        "" | "0" => Ok(false),
        "1" => Ok(true),
        _ => Err(UnknownLevel(level.to_owned())),
    }
}

/// Whether this process runs at level 1.
#[must_use]
pub fn is_on() -> bool {
    checks::has_level()
}

/// Raises this process's level. Nothing lowers it.
///
/// # Errors
/// If `level` or the value of `ACCEDE_SAFETY` is unknown.
pub fn raise_to(level: u8) -> Result<(), UnknownLevel> {
    parse(&checks::LEVEL)?;
    if parse(&level.to_string())? {
        checks::choose_level();
    }
    Ok(())
}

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
            Self::ErrorAfterWrite => "a repeated request would write twice",
            Self::RefusalAfterWrite => "validate before you write",
        }
    }

    /// Returns the reason to refuse this violation, or else logs it if it is the first of its kind.
    #[must_use]
    pub fn refusal(self, xid: Xid, what: &str) -> Option<String> {
        let reason = || format!("{what}; {}", self.remedy());
        if is_on() {
            return Some(reason());
        }
        let bit = 1 << self as u32;
        if WARNED.fetch_or(bit, Ordering::Relaxed) & bit == 0 {
            tracing::warn!(
                %xid,
                "{}. Half of the transaction may commit, which ACCEDE_SAFETY=1 prevents. This is \
                 logged only once",
                reason()
            );
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_level_is_refused_and_changes_nothing() {
        for level in ["2", "true", "all", " 1"] {
            let error = parse(level).expect_err(level).to_string();
            assert!(error.contains("set ACCEDE_SAFETY to 1"), "{error}");
        }
        assert!(raise_to(2).is_err() && raise_to(0).is_ok());
        assert!(!is_on());
    }
}
