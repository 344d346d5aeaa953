//! The model of a statement that may run inside a global transaction.

use std::ops::Range;

use super::insert::InsertParts;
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
    /// `SELECT … FOR UPDATE` and its weaker form.
    Locking(Locking),
    /// INSERT, UPDATE or DELETE of one table.
    Write(Box<Write>),
}

/// The tables and functions that a statement uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Uses {
    /// Tables and views.
    pub(crate) tables: Vec<TableName>,
    /// Functions that are not known to be harmless, in lowercase.
    pub(crate) functions: Vec<String>,
}

/// A SELECT that takes row locks in the database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Locking {
    pub(crate) tables: Vec<LockedTable>,
    pub(crate) expected: Expected,
    pub(crate) uses: Uses,
    pub(crate) wait: Wait,
    /// The offset at which extra output columns are inserted.
    pub(crate) select_list_end: usize,
    pub(crate) end: usize,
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
    /// The lowercase names in the value, if it consists only of names, constants, parameters and
    /// operators, and therefore evaluates the same each time.
    pub(crate) names: Option<Vec<String>>,
}

/// A write of one table, as pieces of the user's text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Write {
    pub(crate) kind: WriteKind,
    pub(crate) table: TableName,
    /// How the statement's expressions refer to the table, quoted.
    pub(crate) reference: String,
    /// UPDATE, ON DUPLICATE KEY UPDATE: the columns that it assigns.
    pub(crate) assigned: Vec<String>,
    /// UPDATE: their values, in the same order.
    pub(crate) values: Vec<Assigned>,
    /// UPDATE: the lowercase columns that it only increments or decrements.
    pub(crate) deltas: Deltas,
    pub(crate) expected: Expected,
    pub(crate) uses: Uses,
    /// UPDATE, DELETE: the table as the statement names it, with its alias; or all tables, if
    /// it joins several.
    pub(crate) target: Clause,
    /// UPDATE, DELETE: it joins several tables, of which it writes one.
    pub(crate) joins: bool,
    /// Everything before the condition, the order or RETURNING.
    pub(crate) head: Clause,
    pub(crate) condition: Option<Clause>,
    pub(crate) order: Option<Clause>,
    pub(crate) limit: Option<Clause>,
    pub(crate) returning: Option<Range<usize>>,
    /// How many parameters the text has.
    pub(crate) parameters: usize,
    pub(crate) insert: Option<InsertParts>,
}

/// Returns the refusal for a statement that its first keyword rules out.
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
