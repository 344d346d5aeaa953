//! The implementation of `Concurrent`, which provides XA, for MariaDB and MySQL.

use accede_proto::Xid;
use futures_util::future::BoxFuture;
use sqlx::MySql;

use super::{
    Local, XaFacts, begin, commit_unwritten, prepare,
    statement::{DIALECT, names_one_of},
};
use crate::{
    engine::{
        dialect::{Concurrent, Steps},
        phase_two::finish::BranchKey,
        xa::{
            open::{End, Vote},
            pool::XaState,
            statement::{Text, Writes},
        },
    },
    error::Error,
    mariadb::{
        AtPool, Branch, Statement, XaConnection, connection::PooledConnection, queues::Waiter,
        session,
    },
    registrar::RowLocks,
};

impl Concurrent for MySql {
    type XaFacts = XaFacts;
    type Local = Local;

    fn xa(pool: &AtPool) -> &XaState<Self> {
        pool.xa_state()
    }

    fn check_xa(pool: &AtPool) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(pool.xa_known().check(pool))
    }

    fn begin_xa(connection: &mut XaConnection) -> BoxFuture<'_, Result<(), sqlx::Error>> {
        Box::pin(begin_branch(connection))
    }

    fn inspect<'c>(
        connection: &'c mut XaConnection,
        sql: &'c str,
    ) -> BoxFuture<'c, Result<Text, Error>> {
        Box::pin(inspect(connection, sql))
    }

    fn fetch_in_queue<'c>(
        pool: &'c AtPool,
        pooled: &'c mut PooledConnection,
        branch: &'c Branch,
        statement: Statement,
    ) -> Steps<'c, Self> {
        Waiter {
            pool,
            pooled,
            branch,
        }
        .fetch_many(statement)
    }

    /// MariaDB cannot report whether a transaction wrote, so the agent relies on its own
    /// classification of the statements that may write.
    fn has_written(_: &mut PooledConnection) -> BoxFuture<'_, Result<bool, sqlx::Error>> {
        Box::pin(std::future::ready(Ok(false)))
    }

    fn commit_unwritten(pooled: &mut PooledConnection) -> String {
        commit_unwritten(pooled)
    }

    fn prepare_xa<'c>(
        pool: &'c AtPool,
        pooled: &'c mut PooledConnection,
        xid: Xid,
        branch: &'c Branch,
        locks: RowLocks,
    ) -> BoxFuture<'c, Result<(), Error>> {
        Box::pin(prepare(pool, pooled, xid, branch, locks))
    }

    fn end_local<'c>(
        pool: &'c AtPool,
        key: BranchKey,
        local: &'c mut Local,
        end: End,
    ) -> BoxFuture<'c, Vote> {
        Box::pin(local.end(pool, key, end))
    }

    fn roll_back_local(local: &mut Local) -> BoxFuture<'_, bool> {
        Box::pin(local.roll_back())
    }
}

/// Classifies a statement. In a branch, it refuses writes that name a non-transactional table.
async fn inspect(connection: &XaConnection, sql: &str) -> Result<Text, Error> {
    let (text, words) = DIALECT.read(sql)?;
    if connection.branch.is_some() && text.writes != Writes::No {
        let unsupported = connection.at.non_transactional().names().await?;
        if let Some(table) = names_one_of(sql, &words, &unsupported) {
            return Err(Error::Table {
                table: table.clone(),
                part: "its storage engine does not support transactions".to_owned(),
                advice: "run ALTER TABLE … ENGINE = InnoDB, or write to it outside the global \
                         transaction"
                    .to_owned(),
            });
        }
    }
    Ok(text)
}

/// Sets the lock timeout, reads the session's settings and runs XA START, in one round trip.
async fn begin_branch(connection: &mut XaConnection) -> Result<(), sqlx::Error> {
    let XaConnection {
        at, pooled, branch, ..
    } = connection;
    let branch = branch.as_mut().expect("only called for a branch");
    let xid = branch
        .xid
        .expect("XA has no branch outside of a transaction");
    // The lock timeout is in whole seconds. Use at least one, because zero would not wait at all.
    let seconds = branch.lock_wait().as_secs().max(1);
    let row = begin(at, pooled, xid, |name| session::begin_xa(seconds, name)).await?;
    let row = row.ok_or(sqlx::Error::RowNotFound)?;
    branch.begin(session::read_xa(&row)?);
    Ok(())
}
