//! The traits that hide database differences from the agent's shared pool and transaction code.
//! Each database implements them in its own directory.

use std::{sync::Arc, time::Instant};

use accede_connect::Login;
use accede_proto::Xid;
use futures_util::{future::BoxFuture, stream::BoxStream};
use sqlx::{Connection, Database, Either, IntoArguments, SqlStr};
use sqlx_core::describe::Describe;

use super::{
    phase_two::finish::BranchKey,
    pool::{
        AtPool,
        builder::{self, Connections},
        cache::ConnectionCache,
        connection::{Poolable, PooledConnection},
    },
    searches::SearchSql,
    transaction::{
        AtConnection,
        branch::Branch,
        modes::Modes,
        ordinary::text::Verb,
        outcome::{NotCommitted, Outcome},
        raw::unrecorded,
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
    at::access::Migration,
    at::{
        access::Syntax,
        codec::{self, UndoRecord},
        named::keys::Parameter,
        savepoint::SavepointCommand,
        table,
    },
    context::Kind,
    engine::transaction::watch::Waiting,
    error::Error,
    limits,
    registrar::{Registered, RowLocks},
};

/// One item of a statement's output: a query result or a row.
pub(crate) type Step<DB> = Either<<DB as Database>::QueryResult, <DB as Database>::Row>;
/// A statement's output as a stream.
pub(crate) type Steps<'c, DB> = BoxStream<'c, Result<Step<DB>, sqlx::Error>>;
/// The output of a statement executed on the pool, or the statement itself if it needs its own
/// local transaction.
pub(crate) type DirectResult<'c, DB> = Either<Steps<'c, DB>, Statement<DB>>;
/// The database's connection options.
pub(crate) type Options<DB> = <<DB as Database>::Connection as Connection>::Options;

/// The sqlx operations that are implemented separately for each database's types.
///
/// No generic code here may have a bound on `Executor`: that causes a cycle in trait resolution in
/// users' generic functions.
pub(crate) trait Driver: Database<Arguments: IntoArguments<Self> + Clone + Sync> {
    /// Runs a statement.
    fn fetch_many(connection: &mut Self::Connection, statement: Statement<Self>)
    -> Steps<'_, Self>;
    /// How many rows a statement has changed.
    fn rows_changed(done: &Self::QueryResult) -> u64;
    /// Runs the agent's own SQL text, which may contain several statements.
    fn send(
        connection: &mut Self::Connection,
        text: String,
    ) -> BoxFuture<'_, Result<Self::QueryResult, sqlx::Error>>;
    /// Like [`send`](Self::send), but returns the rows.
    fn fetch_rows(
        connection: &mut Self::Connection,
        text: String,
    ) -> BoxFuture<'_, Result<Vec<Self::Row>, sqlx::Error>>;
    /// Reads an integer column of a row from [`fetch_rows`](Self::fetch_rows).
    ///
    /// # Errors
    /// Fails if the column has another type.
    fn read_int(row: &Self::Row, column: usize) -> Result<i64, sqlx::Error>;
    /// Reads a text column of a row from [`fetch_rows`](Self::fetch_rows).
    ///
    /// # Errors
    /// Fails if the column has another type.
    fn read_text(row: &Self::Row, column: usize) -> Result<Option<String>, sqlx::Error>;
    /// Reads a binary column of a row from [`fetch_rows`](Self::fetch_rows).
    ///
    /// # Errors
    /// Fails if the column has another type.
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

            fn rows_changed(done: &Self::QueryResult) -> u64 {
                done.rows_affected()
            }

            fn send(
                connection: &mut Self::Connection,
                text: String,
            ) -> BoxFuture<'_, Result<Self::QueryResult, sqlx::Error>> {
                Box::pin(sqlx::raw_sql(sqlx::AssertSqlSafe(text)).execute(connection))
            }

            fn fetch_rows(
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

/// The row locks and the undo record of a branch that is about to commit.
pub(crate) struct Written {
    pub(crate) locks: RowLocks,
    /// The undo record, as it is stored; `None` if there is nothing to undo.
    pub(crate) record: Option<Vec<u8>>,
}

impl Written {
    /// Adds an empty undo record to a branch that only publishes, because the record determines
    /// whether the branch's messages are sent.
    pub(crate) fn with_messages(mut self, publishes: bool) -> Self {
        if publishes && self.record.is_none() {
            self.record = Some(codec::pack(UndoRecord::default().encode()));
        }
        self
    }

    /// # Errors
    /// [`Error::TooLarge`] if the undo record exceeds the size limit.
    pub(crate) fn new(locks: RowLocks, record: Option<&UndoRecord>) -> Result<Self, Error> {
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

/// A branch that the coordinator has registered, with its undo record.
pub(crate) struct Joined {
    pub(crate) xid: Xid,
    pub(crate) registered: Registered,
    /// When the branch's registration was sent to the coordinator.
    pub(crate) sent: Instant,
    pub(crate) record: Vec<u8>,
}

/// The failure of a statement in a branch.
pub(crate) struct Failed {
    pub(crate) error: sqlx::Error,
    /// The database rolled back only the failed statement, and the branch recorded none of its
    /// changes.
    pub(crate) alone: bool,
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

/// A kind of database on which the agent can run AT branches.
pub(crate) trait Dialect: Poolable + Driver {
    /// The database-specific part of a pool's state.
    type Pool: Send + Sync;
    /// The database-specific part of a branch's state.
    type Branch: Default + Send + Sync;
    /// The plan for running a statement in a branch.
    type Plan: Send + Sync;
    /// The database-specific settings of a pool builder.
    type Settings: Default + std::fmt::Debug + Send + Sync;

    /// Whether a statement can wait for the locks of other transactions. Otherwise BEGIN locks the database.
    const STATEMENTS_WAIT: bool = true;
    const SYNTAX: Syntax;
    /// Whether a new savepoint replaces an older one with the same name.
    const SAVEPOINTS_REPLACE: bool = false;
    /// Whether the undo record holds each row's intermediate versions, which an undo needs if it
    /// cannot disable constraints.
    const KEEPS_HISTORIES: bool = false;
    /// Whether DDL, procedures and some other statements commit the open transaction.
    const COMMITS_IMPLICITLY: bool = false;

    // --- pools

    /// Parses a database URL.
    ///
    /// # Errors
    /// A description of what is wrong with the URL.
    fn read_url(url: &str) -> Result<Login<Options<Self>>, String>;

    /// Creates the connection pools.
    ///
    /// # Errors
    /// [`Error::Configuration`].
    fn connect(
        settings: builder::Settings<Self>,
        login: Login<Options<Self>>,
    ) -> Result<Connections<Self>, Error>;

    /// Checks that the database can be used.
    fn check(pool: &AtPool<Self>) -> BoxFuture<'_, Result<(), Error>>;

    /// Checks that the database can store fences.
    fn check_fences(pool: &AtPool<Self>) -> BoxFuture<'_, Result<(), Error>>;

    /// Asks the database which sessions are waiting for a lock. Returns `None` if there is no
    /// answer.
    fn waiting_sessions(pool: &AtPool<Self>) -> BoxFuture<'_, Option<Waiting>>;

    /// The connection cache for this kind of transaction, or `None` for the application's default
    /// cache.
    fn connection_cache(_: &AtPool<Self>, _: Kind) -> Option<&Arc<ConnectionCache<Self>>> {
        None
    }

    /// Called when a transaction has waited a while for a connection, so that the dialect can
    /// release connections that it holds.
    fn free_connections(_: &AtPool<Self>) {}

    /// Runs a statement executed on the pool, or returns it if it needs its own local transaction.
    fn run_direct(
        pool: &AtPool<Self>,
        statement: Statement<Self>,
        kind: Kind,
    ) -> BoxFuture<'_, Result<DirectResult<'_, Self>, sqlx::Error>>;

    /// Whether a statement needs a local transaction even outside a global transaction.
    fn needs_transaction(_: &AtPool<Self>, _: &Statement<Self>) -> bool {
        false
    }

    // --- local transactions

    /// Begins a local transaction that is not a branch.
    fn begin_non_branch<'c>(
        pooled: &'c mut PooledConnection<Self>,
        pool: &'c AtPool<Self>,
        only_reads: bool,
        modes: Modes,
    ) -> BoxFuture<'c, Result<(), sqlx::Error>>;

    /// The state with which a branch of this pool starts.
    fn new_branch(_: &AtPool<Self>) -> Self::Branch {
        Self::Branch::default()
    }

    /// Begins a branch's local transaction, and records its start time and database session.
    fn begin(connection: &mut AtConnection<Self>) -> BoxFuture<'_, Result<(), sqlx::Error>>;

    /// Makes a branch record the changes of statements that do not go through the agent.
    fn record_everything(_: &mut AtConnection<Self>) -> BoxFuture<'_, Result<(), sqlx::Error>> {
        Box::pin(std::future::ready(Err(unrecorded().into())))
    }

    /// Whether the modes of a transaction that has committed stay in force until a rollback.
    fn keeps_modes(_: &mut PooledConnection<Self>) -> bool {
        false
    }

    /// The SQL that commits a local transaction without an undo record.
    fn commit_text(_: &mut PooledConnection<Self>, _: Kind) -> &'static str {
        "COMMIT"
    }

    // --- statements of a branch

    /// Whether the statement must pass through [`normalize`](Self::normalize), for which its branch
    /// must have begun.
    fn depends_on_session(_: &Statement<Self>) -> bool {
        false
    }

    /// Rewrites a statement so that it means in any session what it means in the branch's.
    ///
    /// # Errors
    /// [`Error::Statement`] if the text cannot be read.
    fn normalize(_: &Branch<Self>, statement: Statement<Self>) -> Result<Statement<Self>, Error> {
        Ok(statement)
    }

    /// Splits SQL text into its statements, if it has more than one.
    fn split(sql: &str) -> Option<Vec<&str>>;

    /// Parses a savepoint command, or returns `None` for any other statement.
    fn read_savepoint(sql: &str) -> Option<SavepointCommand>;

    /// Quotes an identifier, which may contain any characters.
    fn quote(name: &str) -> String {
        table::quote(name)
    }

    /// Called after a savepoint command has succeeded.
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

    /// The table in which a statement takes turns at the rows that it names.
    fn table_for_turns<'p>(
        _: &mut AtConnection<Self>,
        _: &'p Self::Plan,
    ) -> Option<&'p table::Table> {
        None
    }

    /// The SQL by which [searches](super::searches) wait for undecided rows.
    fn search_sql() -> &'static dyn SearchSql<Self>;

    /// Whether all queries of the open transaction see the snapshot of its first.
    fn keeps_snapshot(_: &AtConnection<Self>) -> bool {
        false
    }

    /// The values that the application has bound to a statement.
    fn parameters(_: Self::Arguments) -> Vec<Parameter> {
        Vec::new()
    }

    /// Records which earlier reads the next statement may depend on, so that the commit can detect
    /// a write that is based on a stale read.
    fn note_statement(_: &mut AtConnection<Self>, _: &Statement<Self>, _: &Self::Plan) {}

    /// Before the next statement runs, takes the database snapshot that the check for stale reads
    /// needs.
    fn take_snapshot(_: &mut AtConnection<Self>) -> BoxFuture<'_, Result<(), sqlx::Error>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Whether table names may resolve differently after the statement.
    fn changes_names(_: &Self::Plan) -> bool {
        false
    }

    /// Runs a statement to its end, and records what it changes.
    fn run<'c>(
        connection: &'c mut AtConnection<Self>,
        statement: Statement<Self>,
        plan: &'c Self::Plan,
    ) -> BoxFuture<'c, Result<Vec<Step<Self>>, Failed>>;

    /// Called after the agent has written an outbox message or a fencing token. That row must not
    /// be recorded as one of the branch's changes.
    fn after_own_row(_: &mut AtConnection<Self>) {}

    /// The id of an INSERT's first message, if the database does not [reorder](super::tables::messages::published)
    /// messages at the commit itself.
    fn first_message_id(_: &Self::QueryResult) -> Option<u64> {
        None
    }

    /// Gives new ids to the transaction's messages that have a key. Each is named by the first id of its INSERT,
    /// and its place there.
    fn renumber_messages(
        _: &mut Self::Connection,
        _rows: Vec<(u64, u64)>,
    ) -> BoxFuture<'_, Result<(), sqlx::Error>> {
        Box::pin(std::future::ready(Ok(())))
    }

    // --- ordinary work

    /// The text with this number in place of its calls of `ROW_COUNT()`, if it has any.
    fn with_row_count(_sql: &str, _count: i64) -> Option<String> {
        None
    }

    /// Whether a statement only reads, if the database allows telling that without a plan.
    fn is_read_by_text(_: &Statement<Self>) -> Option<bool> {
        None
    }

    /// Precedes a statement that runs unchanged and may change the session or a definition.
    fn before_command<'c>(
        connection: &'c mut AtConnection<Self>,
        statement: &'c Statement<Self>,
        verb: Verb,
    ) -> BoxFuture<'c, Result<(), sqlx::Error>>;

    /// Whether a local transaction of the agent would disturb what the application has begun in this
    /// session.
    fn has_manual_transactions(_: &mut PooledConnection<Self>) -> bool {
        false
    }

    /// Makes sure that a statement without a plan waits for the rows that it may touch. Returns its
    /// output, or `None` if it can now be sent as it is.
    fn run_unplanned<'c>(
        connection: &'c mut AtConnection<Self>,
        statement: &'c Statement<Self>,
    ) -> BoxFuture<'c, Result<Option<Vec<Step<Self>>>, Failed>>;

    /// Starts to count the open undo records for the pool's [crowd](super::pool::crowd).
    fn count_open_records(_: &AtPool<Self>) {}

    /// Whether an undo record may have one of these rows, so that the coordinator must be asked.
    fn may_be_undecided<'c>(
        _: &'c AtPool<Self>,
        _: &'c Branch<Self>,
        _: &'c RowLocks,
    ) -> BoxFuture<'c, Result<bool, Error>> {
        Box::pin(std::future::ready(Ok(true)))
    }

    /// Waits for the undecided writers of all tables that the open transaction may have written.
    fn wait_for_tables<'c>(
        pool: &'c AtPool<Self>,
        connection: &'c mut Self::Connection,
        branch: &'c Branch<Self>,
    ) -> BoxFuture<'c, Result<(), Error>>;

    /// Waits for the undecided writers of all tables that a statement may write and commit by itself.
    fn wait_in_advance<'c>(
        connection: &'c mut AtConnection<Self>,
        statement: &'c Statement<Self>,
    ) -> BoxFuture<'c, Result<(), sqlx::Error>>;

    /// Waits before a [migration](super::migration). `is_alone` says that it runs in no transaction.
    fn before_migration<'c>(
        connection: &'c mut AtConnection<Self>,
        migration: &'c Migration,
        is_alone: bool,
    ) -> BoxFuture<'c, Result<(), sqlx::Error>>;

    // --- the end of a branch

    /// Adds the changes that the database has captured to those of the branch.
    fn collect<'c>(
        _: &'c mut AtConnection<Self>,
        _: &'c mut Branch<Self>,
    ) -> BoxFuture<'c, Result<(), Error>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Builds the row locks and the undo record of a branch that is about to commit.
    fn written<'c>(
        connection: &'c mut AtConnection<Self>,
        branch: &'c mut Branch<Self>,
    ) -> BoxFuture<'c, Result<Written, Error>>;

    /// Writes the undo record and commits durably, unless a rollback has already blocked the
    /// branch's commit, or its deadline has passed on the database's clock. Marks `outcome` as soon
    /// as the commit may have taken effect.
    fn commit<'c>(
        connection: &'c mut AtConnection<Self>,
        branch: &'c Branch<Self>,
        joined: Joined,
        outcome: &'c mut Outcome,
    ) -> BoxFuture<'c, Result<(), NotCommitted>>;

    /// Prepares an XA branch that runs alongside AT branches. The default is unreachable, because a
    /// database without XA offers no way to begin such a branch.
    fn prepare<'c>(
        _: &'c mut AtConnection<Self>,
        _: Xid,
        _: &'c Branch<Self>,
    ) -> BoxFuture<'c, Result<(), sqlx::Error>> {
        let error = Error::Configuration("this kind of database does not support XA".to_owned());
        Box::pin(std::future::ready(Err(error.into())))
    }

    // --- errors

    /// Converts a database error into the error that the caller sees.
    fn explain(error: sqlx::Error) -> sqlx::Error;

    /// Whether this error rolled back only the failed statement, rather than the transaction.
    fn is_statement_level_error(_: &sqlx::Error) -> bool {
        false
    }

    /// Whether an ordinary transaction can go on after this error, although a branch cannot.
    fn continues_after(_: &sqlx::Error) -> bool {
        false
    }

    /// Whether the database refuses all further statements of the transaction after this error.
    fn aborts(_: &sqlx::Error) -> bool {
        false
    }

    /// Whether a statement has failed only because it ran inside a transaction.
    fn needs_autocommit(_: &sqlx::Error) -> bool {
        false
    }

    /// Whether the database refused a write in a read-only transaction. `alone` means that the
    /// statement ran without an explicit transaction.
    fn refuses_write(error: &sqlx::Error, alone: bool) -> bool;

    /// Clears the cached table metadata if the error shows that a table has changed.
    fn learn(_: &AtPool<Self>, _: &sqlx::Error) {}
}

/// A database that supports concurrent write transactions, and can also prepare them.
pub(crate) trait Concurrent: Dialect {
    /// What a pool has found out, and caches, about the database's XA support.
    type XaFacts: Default + Send + Sync + 'static;
    /// A branch's local transaction that is kept open.
    type Local: Send + 'static;

    /// Returns the pool's XA state.
    fn xa(pool: &AtPool<Self>) -> &XaState<Self>;

    /// Checks on first use that the database supports XA.
    fn check_xa(pool: &AtPool<Self>) -> BoxFuture<'_, Result<(), Error>>;

    /// Begins an XA branch's local transaction, and records its start time and database session.
    fn begin_xa(connection: &mut XaConnection<Self>) -> BoxFuture<'_, Result<(), sqlx::Error>>;

    /// Classifies SQL text before it runs.
    fn inspect<'c>(
        connection: &'c mut XaConnection<Self>,
        sql: &'c str,
    ) -> BoxFuture<'c, Result<Text, Error>>;

    /// Runs a statement that can be repeated if it times out in a queue for a row lock.
    fn fetch_in_queue<'c>(
        _: &'c AtPool<Self>,
        pooled: &'c mut PooledConnection<Self>,
        _: &'c Branch<Self>,
        statement: Statement<Self>,
    ) -> Steps<'c, Self> {
        pooled.fetch_many(statement)
    }

    /// Asks the database whether the transaction has written unnoticed, for example in a function.
    fn has_written(pooled: &mut PooledConnection<Self>)
    -> BoxFuture<'_, Result<bool, sqlx::Error>>;

    /// The SQL that commits a local transaction that has written nothing.
    fn commit_unwritten(pooled: &mut PooledConnection<Self>) -> String;

    /// Registers a branch and writes its fence row, then prepares the branch or keeps it open.
    fn prepare_xa<'c>(
        pool: &'c AtPool<Self>,
        pooled: &'c mut PooledConnection<Self>,
        xid: Xid,
        branch: &'c Branch<Self>,
        locks: RowLocks,
    ) -> BoxFuture<'c, Result<(), Error>>;

    /// Ends a branch that was kept open. Whatever the outcome, its connection is then released or
    /// closed.
    fn end_local<'c>(
        pool: &'c AtPool<Self>,
        key: BranchKey,
        local: &'c mut Self::Local,
        end: End,
    ) -> BoxFuture<'c, Vote>;

    /// Rolls back a branch that was kept open. Returns whether the rollback is certain.
    fn roll_back_local(local: &mut Self::Local) -> BoxFuture<'_, bool>;
}
