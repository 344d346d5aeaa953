//! The model of a statement that may run inside a global transaction.

use std::ops::Range;

use super::{named::Expected, table::Table};

/// The classification of a statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Analysis {
    /// A statement that changes and locks nothing, and runs unmodified.
    Read(Read),
    /// `SELECT … FOR UPDATE` and its weaker forms.
    LockingRead(LockingRead),
    /// INSERT, UPDATE or DELETE of one table.
    Write(Box<WriteStatement>),
}

/// A statement that changes and locks no rows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Read {
    pub uses: Uses,
}

/// The objects that a statement uses, which must be checked for hidden writes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Uses {
    /// The called functions, without their schemas.
    pub functions: Vec<String>,
    /// Names that follow a dot: columns, or functions of a row (`stock.touch`).
    pub attributes: Vec<String>,
    /// Tables and views.
    pub tables: Vec<TableName>,
    /// The configuration parameters that the statement sets until the local transaction ends.
    pub sets: Vec<String>,
}

/// A table by the name that the statement uses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TableName {
    pub schema: Option<String>,
    pub name: String,
}

impl TableName {
    pub fn qualified(schema: &str, name: &str) -> Self {
        Self {
            schema: Some(schema.to_owned()),
            name: name.to_owned(),
        }
    }

    pub fn of(table: &Table) -> Self {
        Self::qualified(&table.schema, &table.name)
    }
}

/// A table whose rows a SELECT locks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockedTable {
    pub table: TableName,
    /// The quoted name or alias by which the statement refers to the table.
    pub reference: String,
}

/// What a locking read does about a row that another transaction has locked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Wait {
    /// Waits for the lock.
    Block,
    /// NOWAIT: fails.
    Fail,
    /// SKIP LOCKED: skips the row.
    Skip,
}

/// A SELECT that takes row locks in the database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockingRead {
    pub tables: Vec<LockedTable>,
    pub expected: Expected,
    pub uses: Uses,
    pub wait: Wait,
    /// It has `FOR KEY SHARE`, which does not keep an undo from changing the other columns.
    pub locks_only_keys: bool,
    /// The offset in the text, right after the select list, at which the agent adds its own output
    /// columns.
    pub select_list_end: usize,
    /// Where the statement ends, before a semicolon.
    pub end: usize,
}

/// The lock that a write takes on a row in PostgreSQL. InnoDB makes no such difference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockStrength {
    /// For an UPDATE that changes no key. Other transactions can still reference the row.
    NoKeyUpdate,
    /// For a DELETE, or an UPDATE of a key. It also conflicts with the check of a foreign key.
    Update,
}

impl LockStrength {
    /// The clause of a SELECT that takes this lock.
    pub const fn sql(self) -> &'static str {
        match self {
            Self::NoKeyUpdate => "FOR NO KEY UPDATE",
            Self::Update => "FOR UPDATE",
        }
    }
}

/// The kind of a write statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteKind {
    /// INSERT.
    Insert,
    /// UPDATE.
    Update,
    /// DELETE.
    Delete,
}

/// An INSERT, UPDATE or DELETE of one table, with the positions of its clauses in the text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteStatement {
    pub kind: WriteKind,
    pub table: TableName,
    /// The quoted name or alias by which the statement refers to the table.
    pub reference: String,
    /// Whether `reference` is an alias.
    pub aliased: bool,
    /// Columns that an UPDATE or ON CONFLICT DO UPDATE assigns.
    pub assigned: Vec<String>,
    /// The columns that an UPDATE assigns, if it only increments or decrements all of them.
    /// Otherwise empty.
    pub deltas: Vec<String>,
    /// See [`Deltas::is_relative`](crate::escrow::Deltas::is_relative).
    pub is_relative: bool,
    /// Whether the statement is an INSERT with ON CONFLICT DO UPDATE.
    pub updates_on_conflict: bool,
    pub expected: Expected,
    pub uses: Uses,
    /// The text before the keyword UPDATE or DELETE, which is a WITH clause or empty.
    pub prefix: Range<usize>,
    /// The target table of an UPDATE or DELETE, with its alias.
    pub head: Range<usize>,
    /// UPDATE: the assignments. INSERT, DELETE: everything before RETURNING and before
    /// the condition of DO UPDATE.
    pub body: Range<usize>,
    /// The tables in the FROM clause of an UPDATE, or in the USING clause of a DELETE.
    pub from: Option<Range<usize>>,
    /// The condition of an UPDATE, a DELETE or ON CONFLICT DO UPDATE.
    pub condition: Option<Range<usize>>,
    /// The RETURNING list.
    pub returning: Option<Range<usize>>,
    /// UPDATE: positions of bare `*` items in the RETURNING list.
    pub wildcards: Vec<usize>,
    /// The quoted names of the row sources that a `*` expands to.
    pub wildcard_sources: Vec<String>,
}

/// Why a statement may not run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unsupported {
    /// The unsupported part of the statement.
    pub part: String,
    /// What to do instead.
    pub advice: String,
}

impl Unsupported {
    pub fn new(part: impl Into<String>, advice: impl Into<String>) -> Self {
        Self {
            part: part.into(),
            advice: advice.into(),
        }
    }
}
