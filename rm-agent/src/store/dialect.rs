//! The traits that hide database differences from the engine. Each database implements them in its
//! own directory.

use std::{sync::Arc, time::Instant};

use accede_proto::Xid;
use futures_util::{future::BoxFuture, stream::BoxStream};
use sqlx::{Connection, Database, Either, IntoArguments, Pool, SqlStr};
use sqlx_core::describe::Describe;

use super::{
    phase_two::finish::BranchKey,
    pool::{
        AtPool,
        builder::{self, Connections},
        cache::ConnectionCache,
        connection::{Poolable, PooledConnection},
    },
    transaction::{
        AtConnection,
        branch::Branch,
        modes::Modes,
        outcome::{NotCommitted, Outcome},
        statement::Statement,
    },
    xa::{
        open::{End, Vote},
        pool::XaState,
        statement::Text,
        transaction::XaConnection,
    },
};
use crate::{
    at::{
        codec::{self, UndoRecord},
        savepoint::SavepointCommand,
        table,
    },
    context::Kind,
    error::Error,
    limits,
    registrar::{Registered, RowLocks},
};

/// What a statement yields.
pub(super) type Step<DB> = Either<<DB as Database>::QueryResult, <DB as Database>::Row>;
/// The same, as it comes.
pub(super) type Steps<'c, DB> = BoxStream<'c, Result<Step<DB>, sqlx::Error>>;
/// What came of a lone statement, or the statement, if it needs a local transaction of its own.
pub(super) type DirectResult<'c, DB> = Either<Steps<'c, DB>, Statement<DB>>;
/// How a connection is made.
pub(super) type Options<DB> = <<DB as Database>::Connection as Connection>::Options;

/// What sqlx does by types of each database.
///
/// Nothing generic here may have a bound on `Executor`: that sends the compiler into a circle in the
/// generic functions of users.
pub(super) trait Driver: Database<Arguments: IntoArguments<Self> + Clone + Sync> {
    /// Runs a statement.
    fn fetch_many(connection: &mut Self::Connection, statement: Statement<Self>)
    -> Steps<'_, Self>;
    /// The same on any connection of a pool.
    fn fetch_on_pool(pool: &Pool<Self>, statement: Statement<Self>) -> Steps<'_, Self>;
    /// Sends a text of this library, which may have several statements.
    fn send(
        connection: &mut Self::Connection,
        text: String,
    ) -> BoxFuture<'_, Result<Self::QueryResult, sqlx::Error>>;
    /// The same, for the rows that it shows.
    fn ask(
        connection: &mut Self::Connection,
        text: String,
    ) -> BoxFuture<'_, Result<Vec<Self::Row>, sqlx::Error>>;
    /// Reads a number of such a row.
    ///
    /// # Errors
    /// When it is something else.
    fn read_int(row: &Self::Row, column: usize) -> Result<i64, sqlx::Error>;
    /// Reads a text of such a row.
    ///
    /// # Errors
    /// When it is something else.
    fn read_text(row: &Self::Row, column: usize) -> Result<Option<String>, sqlx::Error>;
    /// Reads bytes of such a row.
    ///
    /// # Errors
    /// When it is something else.
    fn read_bytes(row: &Self::Row, column: usize) -> Result<Option<Vec<u8>>, sqlx::Error>;
    /// Prepares a statement of the application.
    fn prepare_with<'c>(
        connection: &'c mut Self::Connection,
        sql: SqlStr,
        parameters: &'c [Self::TypeInfo],
    ) -> BoxFuture<'c, Result<Self::Statement, sqlx::Error>>;
    /// Describes a statement of the application.
    fn describe(
        connection: &mut Self::Connection,
        sql: SqlStr,
    ) -> BoxFuture<'_, Result<Describe<Self>, sqlx::Error>>;
}

/// Implements [`Driver`].
macro_rules! driver {
    ($($database:ident),*) => {
        $(impl Driver for sqlx::$database {
            fn fetch_many(
                connection: &mut Self::Connection,
                statement: Statement<Self>,
            ) -> Steps<'_, Self> {
                sqlx::Executor::fetch_many(connection, statement)
            }

            fn fetch_on_pool(pool: &Pool<Self>, statement: Statement<Self>) -> Steps<'_, Self> {
                sqlx::Executor::fetch_many(pool, statement)
            }

            fn send(
                connection: &mut Self::Connection,
                text: String,
            ) -> BoxFuture<'_, Result<Self::QueryResult, sqlx::Error>> {
                Box::pin(sqlx::raw_sql(sqlx::AssertSqlSafe(text)).execute(connection))
            }

            fn ask(
                connection: &mut Self::Connection,
                text: String,
            ) -> BoxFuture<'_, Result<Vec<Self::Row>, sqlx::Error>> {
                Box::pin(sqlx::raw_sql(sqlx::AssertSqlSafe(text)).fetch_all(connection))
            }

            fn read_int(row: &Self::Row, column: usize) -> Result<i64, sqlx::Error> {
                sqlx::Row::try_get_unchecked(row, column)
            }

            fn read_text(row: &Self::Row, column: usize) -> Result<Option<String>, sqlx::Error> {
                sqlx::Row::try_get_unchecked(row, column)
            }

            fn read_bytes(row: &Self::Row, column: usize) -> Result<Option<Vec<u8>>, sqlx::Error> {
                sqlx::Row::try_get_unchecked(row, column)
            }

            fn prepare_with<'c>(
                connection: &'c mut Self::Connection,
                sql: SqlStr,
                parameters: &'c [Self::TypeInfo],
            ) -> BoxFuture<'c, Result<Self::Statement, sqlx::Error>> {
                sqlx::Executor::prepare_with(connection, sql, parameters)
            }

            fn describe(
                connection: &mut Self::Connection,
                sql: SqlStr,
            ) -> BoxFuture<'_, Result<Describe<Self>, sqlx::Error>> {
                sqlx::Executor::describe(connection, sql)
            }
        })*
    };
}

driver!(Postgres, MySql, Sqlite);

/// What a branch has done when it ends.
pub(super) struct Written {
    pub(super) locks: RowLocks,
    /// The undo record, as it is stored; `None` if there is nothing to undo.
    pub(super) record: Option<Vec<u8>>,
}

impl Written {
    /// A branch that only publishes needs an undo record too, which tells the fate of its messages.
    pub(super) fn with_messages(mut self, publishes: bool) -> Self {
        if publishes && self.record.is_none() {
            self.record = Some(codec::pack(UndoRecord::default().encode()));
        }
        self
    }

    /// # Errors
    /// [`Error::TooLarge`] if the record of what is to be undone is.
    pub(super) fn new(locks: RowLocks, record: Option<&UndoRecord>) -> Result<Self, Error> {
        let Some(record) = record else {
            return Ok(Self {
                locks,
                record: None,
            });
        };
        let record = record.encode();
        if record.len() > limits::MAX_UNDO_BYTES {
            return Err(Error::TooLarge {
                what: format!(
                    "the size of the branch's undo record ({} bytes)",
                    record.len()
                ),
                limit: limits::MAX_UNDO_BYTES,
            });
        }
        Ok(Self {
            locks,
            record: Some(codec::pack(record)),
        })
    }
}

/// A branch that the coordinator has taken, and what is written for it.
pub(super) struct Joined {
    pub(super) xid: Xid,
    pub(super) registered: Registered,
    /// When its registration was sent.
    pub(super) sent: Instant,
    pub(super) record: Vec<u8>,
}

/// A statement of a branch failed.
pub(super) struct Failed {
    pub(super) error: sqlx::Error,
    /// The database took back what the statement did, and nothing else, and nothing was recorded
    /// of it.
    pub(super) alone: bool,
}

impl From<sqlx::Error> for Failed {
    fn from(error: sqlx::Error) -> Self {
        Self {
            error,
            alone: false,
        }
    }
}

impl From<Error> for Failed {
    fn from(error: Error) -> Self {
        sqlx::Error::from(error).into()
    }
}

/// A database that the engine can work with.
pub(super) trait Dialect: Poolable + Driver {
    /// What a pool keeps for it.
    type Pool: Send + Sync;
    /// What a branch keeps for it.
    type Branch: Default + Send + Sync;
    /// How a statement of a branch runs.
    type Plan: Send + Sync;
    /// What the builder of a pool keeps for it.
    type Settings: Default + std::fmt::Debug + Send + Sync;

    /// A statement may wait for locks of others.
    const STATEMENTS_WAIT: bool = true;
    /// A new savepoint takes the name of an older one away.
    const SAVEPOINTS_REPLACE: bool = false;
    /// An undo cannot switch constraints off, so the record says how each row came to be.
    const KEEPS_HISTORIES: bool = false;

    // --- its pool

    /// Reads a URL.
    ///
    /// # Errors
    /// Why it cannot be used.
    fn read_url(url: &str) -> Result<Options<Self>, String>;

    /// Makes the pools of connections.
    ///
    /// # Errors
    /// [`Error::Configuration`].
    fn connect(
        settings: builder::Settings<Self>,
        options: Options<Self>,
    ) -> Result<Connections<Self>, Error>;

    /// Checks that the database can be used.
    fn check(pool: &AtPool<Self>) -> BoxFuture<'_, Result<(), Error>>;

    /// Checks that it can keep fences.
    fn check_fences(pool: &AtPool<Self>) -> BoxFuture<'_, Result<(), Error>>;

    /// Asks it whether this session waits for a lock. `None`: it did not say.
    fn waits(pool: &AtPool<Self>, backend: i64) -> BoxFuture<'_, Option<bool>>;

    /// Who lends a connection for this kind of work, if not the application's lender.
    fn connection_cache(_: &AtPool<Self>, _: Kind) -> Option<&Arc<ConnectionCache<Self>>> {
        None
    }

    /// A transaction has waited for a connection for a while.
    fn free_connections(_: &AtPool<Self>) {}

    /// Runs a lone statement, if it needs no local transaction of its own; else gives it back.
    fn run_direct(
        pool: &AtPool<Self>,
        statement: Statement<Self>,
        kind: Kind,
    ) -> BoxFuture<'_, Result<DirectResult<'_, Self>, sqlx::Error>>;

    /// Whether a statement outside of any global transaction needs a local one all the same.
    fn needs_transaction(_: &AtPool<Self>, _: &Statement<Self>) -> bool {
        false
    }

    // --- a local transaction

    /// Opens one that is not a branch.
    fn begin_non_branch<'c>(
        pooled: &'c mut PooledConnection<Self>,
        pool: &'c AtPool<Self>,
        only_reads: bool,
        modes: Modes,
    ) -> BoxFuture<'c, Result<(), sqlx::Error>>;

    /// Opens that of a branch, and notes when it began and who runs it.
    fn begin(connection: &mut AtConnection<Self>) -> BoxFuture<'_, Result<(), sqlx::Error>>;

    /// Makes a branch record the changes of statements that do not go through the agent.
    fn record_everything(_: &mut AtConnection<Self>) -> BoxFuture<'_, Result<(), sqlx::Error>> {
        let refusal = Error::Statement {
            part: "statements on sqlx's own connection cannot be undone on this database"
                .to_owned(),
            advice: "make the function take `&mut AtConnection` or `impl Executor` instead of \
                     `impl Acquire` or sqlx's connection"
                .to_owned(),
        };
        Box::pin(std::future::ready(Err(refusal.into())))
    }

    /// The text that commits one without an undo record.
    fn commit_text(_: &mut PooledConnection<Self>, _is_branch: bool) -> &'static str {
        "COMMIT"
    }

    // --- statements of a branch

    /// The single statements of a text, if it has several.
    fn split(sql: &str) -> Option<Vec<&str>>;

    /// A command about a savepoint.
    fn read_savepoint(sql: &str) -> Option<SavepointCommand>;

    /// A name as statements hold it, whatever its letters.
    fn quote(name: &str) -> String {
        table::quote(name)
    }

    /// A command about a savepoint has taken effect.
    fn after_savepoint<'c>(
        _: &'c mut AtConnection<Self>,
        _: &'c SavepointCommand,
    ) -> BoxFuture<'c, Result<(), sqlx::Error>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Whether statements can be planned before the local transaction begins.
    fn plans_first(_: &AtPool<Self>) -> bool {
        true
    }

    /// Plans a statement.
    fn plan<'c>(
        connection: &'c mut AtConnection<Self>,
        statement: &'c Statement<Self>,
    ) -> BoxFuture<'c, Result<Arc<Self::Plan>, sqlx::Error>>;

    /// Whether the statement changes and locks nothing.
    fn only_reads(plan: &Self::Plan) -> bool;

    /// Notes in the branch's basis what the next statement may build on.
    fn note_statement(_: &mut AtConnection<Self>, _: &Statement<Self>, _: &Self::Plan) {}

    /// Takes the snapshot that the basis needs, ahead of that statement.
    fn take_snapshot(_: &mut AtConnection<Self>) -> BoxFuture<'_, Result<(), sqlx::Error>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Whether names may mean other tables after it.
    fn changes_names(_: &Self::Plan) -> bool {
        false
    }

    /// Runs a statement to its end, and records what it changes.
    fn run<'c>(
        connection: &'c mut AtConnection<Self>,
        statement: Statement<Self>,
        plan: &'c Self::Plan,
    ) -> BoxFuture<'c, Result<Vec<Step<Self>>, Failed>>;

    /// A message or a token was written, which is not one of the branch's changes.
    fn after_own_row(_: &mut AtConnection<Self>) {}

    // --- the end of a branch

    /// Adds to the branch's changes what the database has captured.
    fn collect<'c>(
        _: &'c mut AtConnection<Self>,
        _: &'c mut Branch<Self>,
    ) -> BoxFuture<'c, Result<(), Error>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// What a branch has done, when it wants to commit.
    fn written<'c>(
        connection: &'c mut AtConnection<Self>,
        branch: &'c mut Branch<Self>,
    ) -> BoxFuture<'c, Result<Written, Error>>;

    /// Writes the undo record and commits, durably, unless the branch was barred or its time is over
    /// on the database's own clock. Notes in `outcome` from when on it may have committed.
    fn commit<'c>(
        connection: &'c mut AtConnection<Self>,
        branch: &'c Branch<Self>,
        joined: Joined,
        outcome: &'c mut Outcome,
    ) -> BoxFuture<'c, Result<(), NotCommitted>>;

    /// Prepares a branch of XA that runs beside those of AT. Where there is no XA, nobody can ask for
    /// one.
    fn prepare<'c>(
        _: &'c mut AtConnection<Self>,
        _: Xid,
        _: &'c Branch<Self>,
    ) -> BoxFuture<'c, Result<(), sqlx::Error>> {
        let error = Error::Configuration("this kind of database does not support XA".to_owned());
        Box::pin(std::future::ready(Err(error.into())))
    }

    // --- errors

    /// What the caller is told of an error.
    fn explain(error: sqlx::Error) -> sqlx::Error;

    /// Whether a statement that failed like this took back what it did, and nothing else.
    fn is_statement_level_error(_: &sqlx::Error) -> bool {
        false
    }

    /// Whether the database refused a write in a transaction that may only read. `alone`: nobody
    /// asked for a transaction.
    fn refuses_write(error: &sqlx::Error, alone: bool) -> bool;

    /// Forgets what is known of tables, if the error says that they have changed.
    fn learn(_: &AtPool<Self>, _: &sqlx::Error) {}
}

/// One in which several transactions can write at the same time. Such a one can prepare them, too.
pub(super) trait Concurrent: Dialect {
    /// What a pool finds out about XA in its database.
    type XaFacts: Default + Send + Sync + 'static;
    /// A branch's local transaction that is kept open.
    type Local: Send + 'static;

    /// What a pool keeps for XA.
    fn xa(pool: &AtPool<Self>) -> &XaState<Self>;

    /// Checks, the first time, that XA can be used.
    fn check_xa(pool: &AtPool<Self>) -> BoxFuture<'_, Result<(), Error>>;

    /// Opens the local transaction of a branch, and notes when it began and who runs it.
    fn begin_xa(connection: &mut XaConnection<Self>) -> BoxFuture<'_, Result<(), sqlx::Error>>;

    /// Looks at a text before it runs.
    fn inspect<'c>(
        connection: &'c mut XaConnection<Self>,
        sql: &'c str,
    ) -> BoxFuture<'c, Result<Text, Error>>;

    /// How many rows a statement has changed.
    fn rows_affected(done: &Self::QueryResult) -> u64;

    /// Asks the database whether anything was written after all, by a function for example.
    fn has_written(pooled: &mut PooledConnection<Self>)
    -> BoxFuture<'_, Result<bool, sqlx::Error>>;

    /// The text that commits a local transaction that has written nothing.
    fn commit_unwritten(pooled: &mut PooledConnection<Self>) -> String;

    /// Registers a branch, writes the row of its fence and prepares it, or keeps it open.
    fn prepare_xa<'c>(
        pool: &'c AtPool<Self>,
        pooled: &'c mut PooledConnection<Self>,
        xid: Xid,
        branch: &'c Branch<Self>,
        locks: RowLocks,
    ) -> BoxFuture<'c, Result<(), Error>>;

    /// Ends a branch that was kept open. Whatever comes of it, its connection is free then, or
    /// closed.
    fn end_local<'c>(
        pool: &'c AtPool<Self>,
        key: BranchKey,
        local: &'c mut Self::Local,
        end: End,
    ) -> BoxFuture<'c, Vote>;

    /// Rolls one back; whether that is certain.
    fn roll_back_local(local: &mut Self::Local) -> BoxFuture<'_, bool>;
}
