//! AT's handling of SQLite syntax and values. Does no I/O, like its parent.

pub mod lexer;
pub mod value;
