//! PostgreSQL's wire protocol as `accede proxy` relays it, without I/O, clocks or threads.
//!
//! **This crate is internal to the `accede` binary, and is not an API for users.** Any release may
//! change it. Services use `accede-tm-client` and `accede-rm-agent`.
//!
//! A [`Session`] relays bytes between one client and one server connection, and changes no
//! statement and no row. While the client has set an XID, the session intervenes at two points: it
//! sends a *join* ahead of a local transaction's first statement, and it hands the commit to its
//! caller. It holds back the responses that the caller may still have to turn into an error.
//!
//! In held mode, a [`held::Connection`] takes the place of the session. [`mysql`] has the packets
//! of MySQL and MariaDB.

pub mod codes;
mod doubt;
mod error;
pub mod guard;
pub mod held;
pub mod limits;
mod login;
pub mod loss;
pub mod message;
pub mod mysql;
mod names;
mod queue;
mod scope;
mod session;
pub mod startup;
mod state;
mod statement;
pub mod target;

pub use doubt::{Doubt, Search};
pub use error::ErrorResponse;
pub use login::Client;
pub use scope::Scope;
pub use session::{Branch, Buffers, Rows, Session};
pub use state::State;
pub use statement::{Event, Request, Rules, Start, Statement};
