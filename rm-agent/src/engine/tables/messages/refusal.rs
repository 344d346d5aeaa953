//! Distinguishes a database that refuses the relay's writes from one that is only busy or
//! unreachable.

use crate::engine::{
    phase_two::finish::PhaseTwoError,
    pool::AtPool,
    tables::own_tables::{OwnTables, Refusal},
};

const NO_ROW_SECURITY: &str =
    "run `ALTER TABLE … DISABLE ROW LEVEL SECURITY` on that table, or give the role BYPASSRLS";

/// Classifies the error of a failed read in the same way as phase two does, but without phase two's
/// advice about undos.
pub(super) fn of_read<DB: OwnTables>(error: &sqlx::Error) -> PhaseTwoError {
    let failure = DB::failure(error);
    let remedy = match (&failure, DB::refusal(error)) {
        (PhaseTwoError::Stuck { .. }, Some(Refusal::RowSecurity)) => NO_ROW_SECURITY,
        (PhaseTwoError::Stuck { .. }, Some(Refusal::Privilege { .. })) => {
            "run `GRANT SELECT, INSERT, UPDATE, DELETE` on that table for this user"
        }
        _ => return failure,
    };
    let said = error.as_database_error().map(|error| error.message());
    PhaseTwoError::stuck(format!("{}; {remedy}", said.unwrap_or_default()))
}

/// Why a write of the relay failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WriteError {
    /// The write fails until an operator intervenes. The text gives the remedy.
    #[error("{0}")]
    Refused(String),
    /// A retry may succeed.
    #[error(transparent)]
    Failed(#[from] PhaseTwoError),
}

/// A write without which the relay cannot work.
#[derive(Clone, Copy)]
pub(super) struct Write {
    /// Completes the error message "the relay cannot …".
    pub(super) purpose: &'static str,
    /// Completes the suggested `GRANT …` statement.
    pub(super) privileges: &'static str,
}

impl Write {
    /// Runs SQL that is safe to repeat, and returns its rows.
    pub(super) async fn run<DB: OwnTables>(
        self,
        pool: &AtPool<DB>,
        text: String,
    ) -> Result<Vec<DB::Row>, WriteError> {
        if let Ok(rows) = DB::finish_returning(pool, text.clone()).await {
            return Ok(rows);
        }
        // The first attempt's error is worded for phase two. A second attempt returns the
        // database's own error.
        let error = match DB::query_pool(pool.phase_two(), text).await {
            Ok(rows) => return Ok(rows),
            Err(error) => error,
        };
        Err(self.explain(pool, error).await)
    }

    pub(super) async fn explain<DB: OwnTables>(
        self,
        pool: &AtPool<DB>,
        error: sqlx::Error,
    ) -> WriteError {
        let remedy = match DB::refusal(&error) {
            None => return DB::failure(&error).into(),
            Some(Refusal::Privilege { find_grantee }) => {
                let read = |row: &DB::Row| super::text::<DB>(row, 0);
                let found = super::select(pool, find_grantee.to_owned(), read).await;
                let grantee = found.ok().and_then(|mut found| found.pop());
                let grantee = grantee.as_deref().unwrap_or("USER");
                format!("run `GRANT {} TO {grantee}`", self.privileges)
            }
            Some(Refusal::RowSecurity) => NO_ROW_SECURITY.to_owned(),
            Some(Refusal::ReadOnly) => "connect it to a database that accepts writes".to_owned(),
            Some(Refusal::Other) => {
                "remove the trigger, constraint or setting that causes this".to_owned()
            }
        };
        let said = error.as_database_error().map(|error| error.message());
        self.refused(said.unwrap_or_default(), &remedy)
    }

    pub(super) fn refused(self, reason: &str, remedy: &str) -> WriteError {
        let purpose = self.purpose;
        WriteError::Refused(format!("the relay cannot {purpose}: {reason}; {remedy}"))
    }
}
