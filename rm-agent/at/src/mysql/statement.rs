//! The model of a statement that may run inside a global transaction.

use std::ops::Range;

use super::{insert::InsertParts, merged::MergedRows, search::Search, uses::Uses};
use crate::{
    advice::choose,
    escrow::Deltas,
    named::Expected,
    statement::{LockedTable, TableName, Unsupported, Wait, WriteKind},
};

/// The classification of a statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Analysis {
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
pub struct Unqualified {
    /// Each column's offset in the text, and its name.
    pub columns: Vec<(usize, String)>,
    pub tables: Vec<LockedTable>,
}

/// A SELECT that takes row locks in the database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Locking {
    pub tables: Vec<LockedTable>,
    pub expected: Expected,
    pub uses: Uses,
    pub wait: Wait,
    pub rows: LockedRows,
}

/// How the result of a locking read relates to the rows that it locks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LockedRows {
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
pub struct Clause {
    pub span: Range<usize>,
    pub parameters: usize,
}

/// A value that an UPDATE assigns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assigned {
    pub clause: Clause,
    /// The lowercase column names in the value, if it consists only of names, constants, parameters
    /// and operators, and therefore evaluates the same each time. Otherwise `None`.
    pub names: Option<Vec<String>>,
}

/// An INSERT, UPDATE or DELETE of one table, with the positions of its clauses in the text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    pub kind: WriteKind,
    pub table: TableName,
    /// The quoted name or alias by which the statement refers to the table.
    pub reference: String,
    /// The columns that an UPDATE or ON DUPLICATE KEY UPDATE assigns.
    pub assigned: Vec<String>,
    /// The values that an UPDATE assigns, in the order of `assigned`.
    pub values: Vec<Assigned>,
    /// The lowercase columns that an UPDATE only increments or decrements.
    pub deltas: Deltas,
    pub expected: Expected,
    pub uses: Uses,
    /// The table of an UPDATE or DELETE as the statement names it, with its alias; or all tables,
    /// if it joins several.
    pub target: Clause,
    /// Whether an UPDATE or DELETE joins several tables, of which it writes one.
    pub joins: bool,
    pub search: Search,
    /// The statement's text before its WHERE, ORDER BY, LIMIT or RETURNING clause.
    pub head: Clause,
    pub condition: Option<Clause>,
    pub order: Option<Clause>,
    pub limit: Option<Clause>,
    pub returning: Option<Range<usize>>,
    /// How many parameters the text has.
    pub parameters: usize,
    pub insert: Option<InsertParts>,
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
        choose(
            "use XA mode, or run it outside the global transaction",
            "run it outside the global transaction",
        ),
    )
}
