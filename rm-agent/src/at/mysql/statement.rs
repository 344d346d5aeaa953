//! The model of a statement that may run inside a global transaction.

use std::ops::Range;

use super::{insert::InsertParts, merged::MergedRows, search::Search, uses::Uses};
use crate::at::{
    escrow::Deltas,
    named::Expected,
    statement::{LockedTable, TableName, Unsupported, Wait, WriteKind},
};

/// The classification of a statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Analysis {
    /// A statement that changes and locks nothing, and runs unmodified.
    Read(Uses),
    /// `SELECT … FOR UPDATE`, `FOR SHARE` or `LOCK IN SHARE MODE`.
    Locking(Locking),
    /// INSERT, UPDATE or DELETE of one table.
    Write(Box<Write>),
    /// An UPDATE with joins that can only be analyzed once its assigned columns are qualified.
    Unqualified(Unqualified),
}

/// The assigned columns that an UPDATE does not qualify, and the tables that they may belong to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Unqualified {
    /// Each column's offset in the text, and its name.
    pub(crate) columns: Vec<(usize, String)>,
    pub(crate) tables: Vec<LockedTable>,
}

/// A SELECT that takes row locks in the database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Locking {
    pub(crate) tables: Vec<LockedTable>,
    pub(crate) expected: Expected,
    pub(crate) uses: Uses,
    pub(crate) wait: Wait,
    pub(crate) rows: LockedRows,
}

/// How the result of a locking read relates to the rows that it locks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LockedRows {
    /// Each result row consists of locked rows.
    Returned {
        /// The offset in the text, right after the select list, at which the agent adds its own
        /// output columns.
        select_list_end: usize,
        end: usize,
    },
    Merged(MergedRows),
}

/// A clause of the user's text and how many parameters it has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Clause {
    pub(crate) span: Range<usize>,
    pub(crate) parameters: usize,
}

/// A value that an UPDATE assigns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Assigned {
    pub(crate) clause: Clause,
    /// The lowercase column names in the value, if it consists only of names, constants, parameters
    /// and operators, and therefore evaluates the same each time. Otherwise `None`.
    pub(crate) names: Option<Vec<String>>,
}

/// An INSERT, UPDATE or DELETE of one table, with the positions of its clauses in the text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Write {
    pub(crate) kind: WriteKind,
    pub(crate) table: TableName,
    /// The quoted name or alias by which the statement refers to the table.
    pub(crate) reference: String,
    /// The columns that an UPDATE or ON DUPLICATE KEY UPDATE assigns.
    pub(crate) assigned: Vec<String>,
    /// The values that an UPDATE assigns, in the order of `assigned`.
    pub(crate) values: Vec<Assigned>,
    /// The lowercase columns that an UPDATE only increments or decrements.
    pub(crate) deltas: Deltas,
    pub(crate) expected: Expected,
    pub(crate) uses: Uses,
    /// The table of an UPDATE or DELETE as the statement names it, with its alias; or all tables,
    /// if it joins several.
    pub(crate) target: Clause,
    /// Whether an UPDATE or DELETE joins several tables, of which it writes one.
    pub(crate) joins: bool,
    pub(crate) search: Search,
    /// The statement's text before its WHERE, ORDER BY, LIMIT or RETURNING clause.
    pub(crate) head: Clause,
    pub(crate) condition: Option<Clause>,
    pub(crate) order: Option<Clause>,
    pub(crate) limit: Option<Clause>,
    pub(crate) returning: Option<Range<usize>>,
    /// How many parameters the text has.
    pub(crate) parameters: usize,
    pub(crate) insert: Option<InsertParts>,
}

/// Returns the error for a statement that AT refuses by its first keyword, such as TRUNCATE.
pub(super) fn refused_by_name(word: &str) -> Unsupported {
    match word {
        "SAVEPOINT" | "RELEASE" => Unsupported::new(
            format!("{word} uses an unsupported savepoint name"),
            "use an ASCII name, or call AtTransaction::begin",
        ),
        "BEGIN" | "START" | "COMMIT" | "ROLLBACK" => Unsupported::new(
            format!("{word} would bypass AtTransaction, which manages the local transaction"),
            "call its commit or rollback method, or its begin method for a savepoint",
        ),
        "TRUNCATE" => Unsupported::new(
            "TRUNCATE commits implicitly and leaves no rows to restore",
            "use DELETE FROM instead",
        ),
        "SET" | "USE" => Unsupported::new(
            format!("{word} changes the session"),
            "set variables in the pool's connection options",
        ),
        "LOCK" | "UNLOCK" => Unsupported::new(
            format!("{word} TABLES commits implicitly"),
            "lock rows with SELECT … FOR UPDATE",
        ),
        "PREPARE" | "EXECUTE" | "DEALLOCATE" => Unsupported::new(
            format!("{word} hides the actual statement from the agent"),
            "send the statement directly, which prepares and caches it anyway",
        ),
        "LOAD" => Unsupported::new("LOAD DATA is not supported", "use a multi-row INSERT"),
        "CREATE" | "ALTER" | "DROP" | "RENAME" => Unsupported::new(
            format!("{word} implicitly commits the local transaction"),
            "change the schema outside global transactions",
        ),
        _ => xa(format!("the effects of {word} cannot be undone")),
    }
}

pub(super) fn xa(part: impl Into<String>) -> Unsupported {
    Unsupported::new(
        part,
        "use XA mode, or run it outside the global transaction",
    )
}
