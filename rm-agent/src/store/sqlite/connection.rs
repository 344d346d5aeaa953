//! Returns SQLite connections to the pool.

use futures_util::future::BoxFuture;
use sqlx::{Sqlite, SqliteConnection};

use super::write_queue::WritePermit;
use crate::store::pool::connection::{self, Poolable};

pub(super) type PooledConnection = connection::PooledConnection<Sqlite>;

/// What is known of a connection.
#[derive(Debug, Default)]
pub(in crate::store) struct Session {
    /// As long as a transaction may be open that writes.
    pub(super) write_permit: Option<WritePermit>,
    /// A setting is not as it was.
    pub(super) poisoned: bool,
}

impl Poolable for Sqlite {
    type Session = Session;

    /// ON CONFLICT ROLLBACK makes it do so.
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
