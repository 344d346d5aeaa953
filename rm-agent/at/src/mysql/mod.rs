//! AT's analysis of MariaDB and MySQL statements. Does no I/O, like its parent.

pub mod analysis;
mod change;
pub mod clock;
pub mod functions;
pub mod insert;
pub(crate) mod json;
pub mod lexer;
mod locking;
pub mod merged;
pub mod routine;
pub mod search;
pub mod statement;
pub mod text;
pub mod types;
pub mod uses;
pub mod view;

/// The agent's own queries on the application's connections need a LIMIT. Without one, the session's
/// `sql_select_limit` silently drops rows.
pub const NO_LIMIT: &str = "LIMIT 18446744073709551615";

/// Quotes a name with backticks.
pub fn quote(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

/// Quotes a qualified name as `` `schema`.`table` ``.
pub fn quote_qualified(schema: &str, name: &str) -> String {
    format!("{}.{}", quote(schema), quote(name))
}
