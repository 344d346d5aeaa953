//! Returns SQLite connections to the pool.

use futures_util::future::BoxFuture;
use sqlx::{Sqlite, SqliteConnection};

use super::write_queue::WritePermit;
use crate::engine::pool::connection::{self, Poolable};

pub(super) type PooledConnection = connection::PooledConnection<Sqlite>;

/// What the agent knows about a connection.
#[derive(Debug, Default)]
pub(crate) struct Session {
    /// Held while a write transaction may be open.
    pub(super) write_permit: Option<WritePermit>,
    /// A PRAGMA of the connection was changed and not restored, so the connection must not be
    /// reused.
    pub(super) poisoned: bool,
}

impl Poolable for Sqlite {
    type Session = Session;

    /// ON CONFLICT ROLLBACK ends the transaction without the agent's involvement.
    const ENDS_BY_ITSELF: bool = true;

    fn is_poisoned(session: &Session) -> bool {
        session.poisoned
    }

    fn rest(session: &mut Session) {
        session.write_permit = None;
    }

    fn roll_back<'c>(
        connection: &'c mut SqliteConnection,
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
