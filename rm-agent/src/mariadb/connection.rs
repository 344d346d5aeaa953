//! Returns MariaDB connections to the pool.

use futures_util::future::BoxFuture;
use sqlx::{AssertSqlSafe, MySql, MySqlConnection};

use super::{
    error_number,
    failure::connection_is_lost,
    proxied::Extent,
    resync::resync,
    session::{COMMIT_PLAIN, COMMIT_READ_ONLY, ROLLBACK, Session, XA_SETTINGS},
    xa::XaName,
};
use crate::engine::pool::connection::{self, Poolable};

pub(super) type PooledConnection = connection::PooledConnection<MySql>;

/// What the agent knows about a database session.
#[derive(Clone, Debug, Default)]
pub(crate) struct SessionState {
    /// The session's open XA transaction, if any.
    pub(super) xa: Option<XaName>,
    /// The session is read-only.
    pub(super) only_reads: bool,
    /// The session settings that the latest branch on this connection checked, and the connection's
    /// checkout count at that time.
    pub(super) checked: Option<(Session, u32)>,
    /// The application has locked tables, or controls the session's transactions by itself.
    pub(super) is_manual: bool,
    /// An isolation level or an access mode has been set for one transaction. Only COMMIT and ROLLBACK end
    /// those, and the agent commits by switching autocommit on.
    pub(super) has_modes: bool,
    /// Present if the session belongs to a proxy's client.
    pub(super) lent: Option<Extent>,
}

impl SessionState {
    /// The session settings that an earlier branch checked, if only branches have used the
    /// connection since. Branches refuse SET and USE, but any other user of the connection may have
    /// run either.
    pub(super) fn still_checked(&self, checkout: u32) -> Option<Session> {
        let (session, checked_in) = self.checked.as_ref()?;
        (checkout <= checked_in + 1).then(|| session.for_next_branch())
    }

    /// The SQL that commits a transaction that is not a branch.
    pub(super) fn commit_text(&mut self) -> &'static str {
        if std::mem::take(&mut self.only_reads) {
            COMMIT_READ_ONLY
        } else {
            COMMIT_PLAIN
        }
    }
}

impl Poolable for MySql {
    type Session = SessionState;

    const CONTINUES: bool = false;

    fn resync(connection: &mut MySqlConnection) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(resync(connection))
    }

    fn is_lost(error: &sqlx::Error) -> bool {
        connection_is_lost(error)
    }

    fn is_lent(session: &SessionState) -> bool {
        session.lent.is_some()
    }

    fn rest(session: &mut SessionState) {
        session.is_manual = false;
    }

    fn roll_back<'c>(
        connection: &'c mut MySqlConnection,
        session: &'c mut SessionState,
    ) -> BoxFuture<'c, Result<(), sqlx::Error>> {
        Box::pin(async move {
            (session.only_reads, session.has_modes) = (false, false);
            let Some(name) = session.xa.take() else {
                let text = session.lent.map_or(ROLLBACK, Extent::roll_back);
                return sqlx::raw_sql(text).execute(connection).await.map(drop);
            };
            let roll_back = format!("XA ROLLBACK {name}; {XA_SETTINGS}");
            let whole = format!("XA END {name}; {roll_back}");
            let ended = sqlx::raw_sql(AssertSqlSafe(whole)).execute(&mut *connection);
            match ended.await {
                // `XA END` fails if the database or the branch's last message has already ended the
                // transaction.
                Err(error) if error_number(&error).is_some() => {
                    let again = sqlx::raw_sql(AssertSqlSafe(roll_back)).execute(connection);
                    again.await.map(drop)
                }
                result => result.map(drop),
            }
        })
    }
}
