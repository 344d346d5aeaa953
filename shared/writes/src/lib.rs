//! What the agent and the proxy both know about the writes of a local transaction, without I/O.
//!
//! **This crate is internal to Accede, and is not an API for users.** Any release may change it.

#![allow(missing_docs, reason = "internal, and most names say it all")]

pub mod effects;
pub mod lost_writes;
pub mod repeats;
pub mod sql_comments;
pub mod uncommitted;
