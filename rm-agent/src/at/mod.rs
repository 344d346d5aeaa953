//! The pure core of AT: the statement model, row images and undo records. Nothing here talks to a
//! database or to the coordinator.

pub(crate) mod cascade;
mod check;
pub(crate) mod codec;
pub(crate) mod definition;
pub(crate) mod escrow;
pub(crate) mod image;
pub(crate) mod lock_key;
pub(crate) mod lock_name;
pub(crate) mod merge;
pub(crate) mod mysql;
pub(crate) mod named;
pub(crate) mod names;
mod narrow;
mod nesting;
pub(crate) mod outdated;
pub(crate) mod postgres;
mod reader;
pub(crate) mod row_history;
pub(crate) mod savepoint;
mod slim;
pub(crate) mod sqlite;
pub(crate) mod statement;
pub(crate) mod table;
pub(crate) mod token;
pub(crate) mod undo;
