//! Returns PostgreSQL connections to the pool.

use futures_util::future::BoxFuture;
use sqlx::{PgConnection, Postgres};

use crate::{
    engine::pool::connection::{self, Poolable},
    error::sql_state,
};

pub(super) type PooledConnection = connection::PooledConnection<Postgres>;

/// The known state of a database session.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Session {
    /// The id of the session's backend process.
    pub(super) backend: Option<i64>,
    /// The session has prepared the statement that writes undo records.
    pub(super) undo_prepared: bool,
    /// The session has prepared the statement that writes outbox messages.
    pub(super) message_prepared: bool,
    /// The session's default isolation level is above READ COMMITTED.
    pub(super) keeps_snapshots: bool,
    pub(super) xa: XaSession,
}

/// The cached state of a database session for XA branches. It is separate from AT's, because XA
/// statements may change a session in ways that AT statements cannot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum XaSession {
    /// The session's state is not cached, and must be queried when the next branch begins.
    #[default]
    Unknown,
    /// The session's state has been queried and is cached here.
    Known {
        /// The id of the session's backend process.
        backend: i64,
        /// The session has prepared the statement that writes fences.
        fence_prepared: bool,
    },
}

impl Poolable for Postgres {
    type Session = Session;

    fn is_lost(error: &sqlx::Error) -> bool {
        match error {
            sqlx::Error::Io(_) | sqlx::Error::WorkerCrashed => true,
            error => sql_state(error).is_some_and(|state| state.starts_with("57P")),
        }
    }

    fn roll_back<'c>(
        connection: &'c mut PgConnection,
        _: &'c mut Session,
    ) -> BoxFuture<'c, Result<(), sqlx::Error>> {
        Box::pin(async move {
            sqlx::raw_sql("ROLLBACK")
                .execute(connection)
                .await
                .map(drop)
        })
    }
}
