//! Parses and rewrites PostgreSQL statements.

pub mod analysis;
pub mod calls;
pub mod effects;
pub mod functions;
pub(crate) mod insert;
pub mod lexer;
pub(crate) mod locking;
pub mod rewrite;
pub mod searches;
pub mod settings;
pub mod skim;
pub(crate) mod spelling;
pub mod timeouts;
pub mod tokens;
pub(crate) mod update;
