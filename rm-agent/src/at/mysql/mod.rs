//! AT's analysis of MariaDB and MySQL statements. Does no I/O, like its parent.

pub(crate) mod analysis;
mod change;
pub(crate) mod functions;
pub(crate) mod insert;
pub(super) mod json;
pub(crate) mod lexer;
mod locking;
pub(crate) mod merged;
pub(crate) mod routine;
pub(crate) mod search;
pub(crate) mod statement;
pub(crate) mod text;
pub(crate) mod types;
pub(crate) mod uses;
pub(crate) mod view;

/// The agent's own queries on the application's connections need a LIMIT. Without one, the session's
/// `sql_select_limit` silently drops rows.
pub(crate) const NO_LIMIT: &str = "LIMIT 18446744073709551615";

/// Quotes a name with backticks.
pub(crate) fn quote(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

/// Quotes a qualified name as `` `schema`.`table` ``.
pub(crate) fn quote_qualified(schema: &str, name: &str) -> String {
    format!("{}.{}", quote(schema), quote(name))
}
