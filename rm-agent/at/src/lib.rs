//! The pure core of AT: the statement model, row images and undo records. Nothing here talks to a
//! database or to the coordinator.

#![allow(missing_docs, reason = "the items are public only for the agent")]

pub mod access;
pub mod advice;
pub mod cascade;
mod check;
pub mod codec;
pub mod definition;
mod error;
pub mod escrow;
pub mod image;
pub mod limits;
pub mod lock_key;
pub mod lock_name;
pub mod merge;
pub mod mysql;
pub mod named;
pub mod names;
mod narrow;
mod nesting;
pub mod outdated;
pub mod postgres;
mod reader;
pub mod row_history;
pub mod savepoint;
pub mod skip_locked;
mod slim;
pub mod sqlite;
pub mod statement;
pub mod table;
pub mod token;
pub mod undo;

pub use error::Error;
