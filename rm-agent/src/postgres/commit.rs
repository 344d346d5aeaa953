//! Finds out whether a COMMIT or PREPARE TRANSACTION took effect although an error came back.
//!
//! PostgreSQL defers a cancel during a commit, and acts on it after its next log line. So it may
//! send an ERROR for a commit that has succeeded. The last statement before the commit therefore
//! returns the transaction's id:
//!
//! | the id | the error | conclusion |
//! |---|---|---|
//! | any | ends the connection | nothing |
//! | has not arrived | an ERROR | an earlier statement failed, so the commit never ran |
//! | has arrived | an ERROR | what `pg_xact_status` says |

use accede_proto::Xid;
use futures_util::TryStreamExt as _;
use sqlx::{
    AssertSqlSafe, Either, PgConnection, Row as _,
    postgres::{PgDatabaseError, PgSeverity},
};

use super::codes;
use crate::{
    clock,
    engine::{standby, transaction::outcome::NotCommitted},
    error::{Error, sql_state},
};

/// The column with the transaction's id.
pub(super) const ID: &str = "pg_catalog.pg_current_xact_id()::text AS accede_id";

/// How many times the status is queried, because a further cancel may hit that query too.
const ATTEMPTS: usize = 3;

/// A commit that has returned an error.
pub(super) struct CommitInquiry {
    xid: Xid,
    error: sqlx::Error,
    /// The transaction's id, as long as its status still has to be queried.
    id: Option<u64>,
    attempts: usize,
    took_effect: Option<bool>,
}

impl CommitInquiry {
    /// Starts to find out whether a commit took effect despite `error`. `id` is the PostgreSQL
    /// transaction id that the statement before the commit returned, if it arrived.
    pub(super) fn new(xid: Xid, error: sqlx::Error, id: Option<&str>) -> Self {
        let is_orderly = session_survives(&error);
        Self {
            xid,
            error,
            id: id.filter(|_| is_orderly).and_then(|id| id.parse().ok()),
            attempts: 0,
            took_effect: (is_orderly && id.is_none()).then_some(false),
        }
    }

    /// The query for the transaction's status, or `None` if there is nothing more to ask. It must
    /// run on the commit's connection, so that the commit has ended by then.
    pub(super) fn question(&self) -> Option<String> {
        let id = self.id.filter(|_| self.attempts < ATTEMPTS)?;
        Some(format!("SELECT pg_catalog.pg_xact_status('{id}')"))
    }

    pub(super) fn answer(&mut self, status: Result<&str, &sqlx::Error>) {
        self.attempts += 1;
        self.took_effect = match status.map_err(sql_state) {
            // The session has left the transaction, so "in progress" means that it is prepared.
            Ok("committed" | "in progress") => Some(true),
            Ok("aborted") => Some(false),
            Err(Some(state)) if state == codes::IN_FAILED_SQL_TRANSACTION => Some(false),
            Err(Some(state)) if state == codes::QUERY_CANCELED => return,
            _ => None,
        };
        self.id = None;
    }

    pub(super) fn conclude(self) -> Result<(), NotCommitted> {
        let Self { xid, error, .. } = self;
        let (error, certain) = match self.took_effect {
            Some(true) => {
                tracing::debug!(%xid, %error, "a branch has committed in spite of an error");
                return Ok(());
            }
            Some(false) => (rolled_back(xid, error), true),
            None => (unknown(xid, &error), false),
        };
        Err(NotCommitted { error, certain })
    }
}

/// Sends the SQL that ends phase one. Its second-to-last statement must return [`ID`].
pub(super) async fn send(
    connection: &mut PgConnection,
    xid: Xid,
    text: String,
) -> Result<(), NotCommitted> {
    let began = clock::now();
    send_and_inquire(connection, xid, text).await?;
    let confirmed = standby::confirm_if_slow::<sqlx::Postgres>(connection, began).await;
    confirmed.map_err(|error| NotCommitted {
        error: unknown(xid, &error),
        certain: false,
    })
}

async fn send_and_inquire(
    connection: &mut PgConnection,
    xid: Xid,
    text: String,
) -> Result<(), NotCommitted> {
    let mut id: Option<String> = None;
    let mut steps = sqlx::raw_sql(AssertSqlSafe(text)).fetch_many(&mut *connection);
    let error = loop {
        match steps.try_next().await {
            Ok(Some(Either::Right(row))) => id = row.try_get("accede_id").ok().or(id),
            Ok(Some(Either::Left(_))) => {}
            Ok(None) => return Ok(()),
            Err(error) => break error,
        }
    };
    drop(steps);
    let mut inquiry = CommitInquiry::new(xid, error, id.as_deref());
    while let Some(question) = inquiry.question() {
        let rows = sqlx::raw_sql(AssertSqlSafe(question)).fetch_all(&mut *connection);
        let rows = rows.await;
        let status = rows.as_ref().map(|rows| {
            let status = rows.first().and_then(|row| row.try_get(0).ok());
            status.unwrap_or_default()
        });
        inquiry.answer(status);
    }
    inquiry.conclude()
}

fn unknown(xid: Xid, error: &sqlx::Error) -> Error {
    let reason = accede_connect::explain(error);
    Error::CommitUnknown { xid, reason }
}

/// Translates the error of a branch that has certainly not committed.
fn rolled_back(xid: Xid, error: sqlx::Error) -> Error {
    let ours = error
        .as_database_error()
        .is_some_and(|database| matches!(database.table(), Some("undo_log" | "accede_fence")));
    match sql_state(&error).as_deref() {
        Some(codes::NOT_NULL_VIOLATION) if ours => Error::GaveUp { xid },
        Some(codes::UNIQUE_VIOLATION) if ours => Error::RolledBackMeanwhile { xid },
        _ => Error::database("committing the branch")(error),
    }
}

/// Whether the session outlives the error, so that no earlier result was lost. A pooler that has
/// lost the database may also report an ERROR, but of class 08.
fn session_survives(error: &sqlx::Error) -> bool {
    let Some(database) = error.as_database_error() else {
        return false;
    };
    // The proxy's errors have no severity here; it reports a fatal one as a lost connection.
    let postgres = database.try_downcast_ref::<PgDatabaseError>();
    postgres.is_none_or(|error| error.severity() == PgSeverity::Error)
        && database
            .code()
            .is_some_and(|code| !(code.starts_with("57P") || code.starts_with("08")))
}
