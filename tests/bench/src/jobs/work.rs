//! Describes a job as data, so that it runs alike in every way.

use std::sync::Arc;

use super::Way;
use crate::proxy::Server;

/// A statement. One without values is sent as text, and the others are prepared.
#[derive(Clone)]
pub(super) struct Statement {
    pub(super) sql: Arc<str>,
    pub(super) number: Option<i64>,
    pub(super) bytes: Option<Vec<u8>>,
}

impl Statement {
    pub(super) fn text(sql: impl Into<Arc<str>>) -> Self {
        Self {
            sql: sql.into(),
            number: None,
            bytes: None,
        }
    }

    /// `sql` has `$1` where the number goes.
    pub(super) fn with(server: Server, sql: &str, number: u32) -> Self {
        let sql = match server {
            Server::Postgres => sql.to_owned(),
            Server::MariaDb | Server::MySql => sql.replace("$1", "?").replace("$2", "?"),
        };
        Self {
            number: Some(number.into()),
            ..Self::text(sql)
        }
    }
}

/// What a client does at once.
pub(super) enum Step {
    /// A statement in autocommit mode.
    Alone(Statement),
    /// A local transaction.
    Together(Vec<Statement>),
    /// `COPY … FROM STDIN` with its input.
    Copy(&'static str, String),
    /// Opens another connection, and runs a query on it.
    Connect,
    /// `accede schema` with these arguments. A direct connection creates the job's tables instead.
    Schema(&'static str),
}

/// What a job's steps belong to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    Commit,
    Rollback,
    Local,
}

/// What else goes on in the database.
#[derive(Clone, Copy)]
pub(super) enum Burden {
    None,
    /// Each of this many undecided transactions has updated one of the last rows of `task`.
    OpenTransactions(u32),
    IdleConnections(u32),
}

/// A job at one size.
pub(super) struct Work {
    /// Creates the tables, and fills those that need no `reset`.
    pub(super) tables: Vec<String>,
    /// Puts the rows back before each round, on a direct connection.
    pub(super) reset: Vec<String>,
    /// The steps of one run, given its number.
    pub(super) steps: Box<dyn Fn(u32) -> Vec<Step>>,
    pub(super) scope: Scope,
    /// A short job runs several times in each round, because one run could not be measured.
    pub(super) runs: u32,
    /// How many clients share those runs.
    pub(super) clients: u32,
    pub(super) burden: Burden,
    pub(super) not_in: &'static [Way],
}

impl Work {
    pub(super) fn new(tables: Vec<String>, steps: impl Fn(u32) -> Vec<Step> + 'static) -> Self {
        Self {
            tables,
            reset: Vec::new(),
            steps: Box::new(steps),
            scope: Scope::Commit,
            runs: 1,
            clients: 1,
            burden: Burden::None,
            not_in: &[],
        }
    }

    pub(super) fn local(self) -> Self {
        Self {
            scope: Scope::Local,
            ..self
        }
    }

    pub(super) fn rolled_back(self) -> Self {
        Self {
            scope: Scope::Rollback,
            ..self
        }
    }

    pub(super) fn runs(self, runs: u32) -> Self {
        Self { runs, ..self }
    }

    pub(super) fn not_in(self, not_in: &'static [Way]) -> Self {
        Self { not_in, ..self }
    }
}
