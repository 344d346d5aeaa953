//! SQL identifier handling shared by all dialects.

use sqlparser::ast::Ident;

/// Names that start like this belong to this library.
pub(crate) const RESERVED_PREFIX: &str = "accede_";
/// What to do in place of writing to `accede_outbox`.
pub(crate) const HOW_TO_PUBLISH: &str = "in Rust, send messages with `publish`, so that they wait for the global decision; otherwise, \
     send them after the global transaction";

/// An identifier as the catalog stores it.
pub(crate) fn identifier(ident: &Ident) -> String {
    match ident.quote_style {
        Some(_) => ident.value.clone(),
        None => ident.value.to_ascii_lowercase(),
    }
}
