//! The model of a statement that may run inside a global transaction.

use std::ops::Range;

use super::{named::Expected, table::Table};

/// The classification of a statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Analysis {
    /// A statement that changes and locks nothing, and runs unmodified.
    Read(Read),
    /// `SELECT … FOR UPDATE` and its weaker forms.
    LockingRead(LockingRead),
    /// INSERT, UPDATE or DELETE of one table.
    Write(Box<WriteStatement>),
}

/// A statement that changes and locks no rows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Read {
    pub(crate) uses: Uses,
}

/// The objects that a statement uses, which must be checked for hidden writes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Uses {
    /// The called functions, without their schemas.
    pub(crate) functions: Vec<String>,
    /// Names that follow a dot: columns, or functions of a row (`stock.touch`).
    pub(crate) attributes: Vec<String>,
    /// Tables and views.
    pub(crate) tables: Vec<TableName>,
    /// The configuration parameters that the statement sets until the local transaction ends.
    pub(crate) sets: Vec<String>,
}

/// A table by the name that the statement uses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct TableName {
    pub(crate) schema: Option<String>,
    pub(crate) name: String,
}

impl TableName {
    pub(crate) fn qualified(schema: &str, name: &str) -> Self {
        Self {
            schema: Some(schema.to_owned()),
            name: name.to_owned(),
        }
    }

    pub(crate) fn of(table: &Table) -> Self {
        Self::qualified(&table.schema, &table.name)
    }
}

/// A table whose rows a SELECT locks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LockedTable {
    pub(crate) table: TableName,
    /// The quoted name or alias by which the statement refers to the table.
    pub(crate) reference: String,
}

/// What a locking read does about a row that another transaction has locked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Wait {
    /// Waits for the lock.
    Block,
    /// NOWAIT: fails.
    Fail,
    /// SKIP LOCKED: skips the row.
    Skip,
}

/// A SELECT that takes row locks in the database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LockingRead {
    pub(crate) tables: Vec<LockedTable>,
    pub(crate) expected: Expected,
    pub(crate) uses: Uses,
    pub(crate) wait: Wait,
    /// The offset in the text, right after the select list, at which the agent adds its own output
    /// columns.
    pub(crate) select_list_end: usize,
    /// Where the statement ends, before a semicolon.
    pub(crate) end: usize,
}

/// The kind of a write statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteKind {
    /// INSERT.
    Insert,
    /// UPDATE.
    Update,
    /// DELETE.
    Delete,
}

/// An INSERT, UPDATE or DELETE of one table, with the positions of its clauses in the text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WriteStatement {
    pub(crate) kind: WriteKind,
    pub(crate) table: TableName,
    /// The quoted name or alias by which the statement refers to the table.
    pub(crate) reference: String,
    /// Whether `reference` is an alias.
    pub(crate) aliased: bool,
    /// Columns that an UPDATE or ON CONFLICT DO UPDATE assigns.
    pub(crate) assigned: Vec<String>,
    /// The columns that an UPDATE assigns, if it only increments or decrements all of them.
    /// Otherwise empty.
    pub(crate) deltas: Vec<String>,
    /// Whether the statement is an INSERT with ON CONFLICT DO UPDATE.
    pub(crate) updates_on_conflict: bool,
    pub(crate) expected: Expected,
    pub(crate) uses: Uses,
    /// The text before the keyword UPDATE or DELETE, which is a WITH clause or empty.
    pub(crate) prefix: Range<usize>,
    /// The target table of an UPDATE or DELETE, with its alias.
    pub(crate) head: Range<usize>,
    /// UPDATE: the assignments. INSERT, DELETE: everything before RETURNING and before
    /// the condition of DO UPDATE.
    pub(crate) body: Range<usize>,
    /// The tables in the FROM clause of an UPDATE, or in the USING clause of a DELETE.
    pub(crate) from: Option<Range<usize>>,
    /// The condition of an UPDATE, a DELETE or ON CONFLICT DO UPDATE.
    pub(crate) condition: Option<Range<usize>>,
    /// The RETURNING list.
    pub(crate) returning: Option<Range<usize>>,
    /// UPDATE: positions of bare `*` items in the RETURNING list.
    pub(crate) wildcards: Vec<usize>,
    /// The quoted names of the row sources that a `*` expands to.
    pub(crate) wildcard_sources: Vec<String>,
}

/// Why a statement may not run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Unsupported {
    /// The unsupported part of the statement.
    pub(crate) part: String,
    /// What to do instead.
    pub(crate) advice: String,
}

impl Unsupported {
    pub(crate) fn new(part: impl Into<String>, advice: impl Into<String>) -> Self {
        Self {
            part: part.into(),
            advice: advice.into(),
        }
    }
}
