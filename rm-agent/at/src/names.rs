//! SQL identifier handling shared by all dialects.

use sqlparser::ast::Ident;

/// Names with this prefix are reserved for this library.
pub const RESERVED_PREFIX: &str = "accede_";

/// Returns an identifier as PostgreSQL's catalog stores it: in lowercase unless it is quoted.
pub fn identifier(ident: &Ident) -> String {
    match ident.quote_style {
        Some(_) => ident.value.clone(),
        None => ident.value.to_ascii_lowercase(),
    }
}
