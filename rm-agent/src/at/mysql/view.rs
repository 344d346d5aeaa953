//! Reads the definition that the server prints for a view.

use sqlparser::dialect::MySqlDialect;

use super::{analysis::Reader, lexer::tokenize, statement::xa, uses::Uses};
use crate::at::statement::Unsupported;

/// Returns the tables and functions that a view uses. The server qualifies the names of tables, and
/// quotes those of stored functions.
pub(crate) fn uses(definition: &str) -> Result<Uses, Unsupported> {
    let Some(reader) = Reader::new(definition, tokenize, MySqlDialect {})? else {
        return Ok(Uses::default());
    };
    if reader.first_locking_clause().is_some() {
        return Err(xa("it has a locking clause"));
    }
    reader.uses(0..reader.tokens.len())
}
