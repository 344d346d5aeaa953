//! PostgreSQL's protocol.
//!
//! A [`Session`](crate::Session) relays bytes between one client and one server connection, and changes no
//! statement and no row. While the client has set an XID, the session intervenes at two points: it
//! sends a *join* ahead of a local transaction's first statement, and it hands the commit to its
//! caller. It holds back the responses that the caller may still have to turn into an error.
//!
//! In held mode, a [`held::Connection`] takes the place of the session.

pub mod codes;
pub(crate) mod doubt;
pub(crate) mod error;
pub mod guard;
pub mod held;
pub(crate) mod login;
pub mod message;
pub(crate) mod names;
pub(crate) mod queue;
pub(crate) mod session;
pub mod startup;
pub(crate) mod state;
pub(crate) mod statement;
