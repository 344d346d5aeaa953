//! AT's handling of SQLite syntax and values. Does no I/O, like its parent.

pub mod lexer;
pub(crate) mod search_tokens;
pub mod value;
