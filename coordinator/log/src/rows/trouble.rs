//! What keeps an instance from serving.

use super::tables::StoreError;

const RESCUE: &str =
    "Save its state with `accede backup FILE --read local`, before it is restarted";

/// Why an instance can neither lead nor follow at the moment. It keeps trying in every case.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Trouble {
    /// Statements fail or time out.
    #[error("its database is unavailable: {0}")]
    Unavailable(#[from] StoreError),
    /// The database has lost its newest rows, and this instance is putting them back.
    #[error("its database has lost the newest rows of the log, and it is writing them again")]
    Refilling,
    /// The database server has changed since the last row, and the last leader has not returned.
    #[error(
        "the database was failed over or restored, and may have lost acknowledged rows. It waits \
         for the last leader, which can put them back. If that instance is gone, run \
         `accede cluster recover --store URL --by WHO --reason TEXT`"
    )]
    NeedsRecovery,
    /// The database has lost more rows than this instance remembers.
    #[error(
        "its database went back in time, further than it can refill. {RESCUE}, and restore that \
         backup into an empty store"
    )]
    Ahead,
    /// The database holds a log that does not contain this instance's rows.
    #[error(
        "its database has lost rows and continued without them, or holds another log. {RESCUE}; \
         after a restart, it follows the log in the database"
    )]
    Diverged,
    /// Another instance knows rows that the database has lost.
    #[error("it waits for {0}, which has rows that the database has lost; see that instance")]
    OtherIsAhead(String),
    /// A newer version has continued the log.
    #[error("a newer version has continued the log in a format that it cannot read; upgrade it")]
    NeedsUpgrade,
    /// The log was recovered or restored a moment ago.
    #[error("the log was recovered or restored, and it waits for earlier leases to expire")]
    Pausing,
    /// A restore has begun and not finished.
    #[error("a restore has not finished; if `accede restore` is no longer running, repeat it")]
    Restoring,
    /// The log was moved by `accede backup --final`.
    #[error(
        "the log was retired by `accede backup --final`; use the store or data directory into \
         which that backup was restored. To go back, restore the newest final backup into an \
         empty store"
    )]
    Retired,
    /// The tables are damaged, or belong to something else.
    #[error("{0}")]
    Unusable(String),
}

impl Trouble {
    /// Whether an instance that meets this while it starts should give up.
    pub(super) fn is_refusal(&self) -> bool {
        match self {
            Self::Unavailable(error) => error.is_refusal,
            other => matches!(
                other,
                Self::NeedsUpgrade | Self::Retired | Self::Unusable(_)
            ),
        }
    }

    /// Whether a replaced connection or an outdated read can cause this for a moment.
    pub(super) fn may_pass(&self) -> bool {
        matches!(
            self,
            Self::Unavailable(_) | Self::Refilling | Self::NeedsRecovery | Self::Ahead
        )
    }

    /// The text for a message that already names the store.
    pub(super) fn cause(&self) -> String {
        match self {
            Self::Unavailable(error) => error.to_string(),
            other => other.to_string(),
        }
    }

    pub(super) fn damaged(what: impl std::fmt::Display) -> Self {
        Self::Unusable(format!(
            "{what}: the tables were changed by hand or are damaged. Restore a backup into an \
             empty store"
        ))
    }
}
