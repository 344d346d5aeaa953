//! Held mode: all statements of an XID run on one server session, in one open transaction.
//!
//! A client's [`Connection`] has up to three servers. Plain traffic runs on its *own* session. Under
//! an XID, it takes its turn on the XID's *held* session, where each local transaction is a
//! savepoint. If another replica's proxy holds that session, it talks to that *peer*. Prepared
//! statements and settings follow the client from one to the other.
//!
//! The logic is written as `async` functions, but uses no runtime, socket or clock. It reaches all
//! of those through its [`Host`].

mod branch;
mod catalog;
mod claim;
mod connection;
mod ended;
mod evidence;
mod host;
mod locks;
mod probe;
mod searches;
mod server;
mod settings;
mod sql;

pub use accede_writes::effects::{Advisory, Argument, Effects, Set};
pub use branch::{Branch, Options};
pub use catalog::Catalog;
pub use claim::Claim;
pub use connection::Connection;
pub use ended::Ended;
pub use evidence::Simple;
pub use host::{Entry, Event, Host, Wait};
pub use probe::{Locking, Query, Select, Undecided, undecided_query};
pub use searches::{Bound, SearchWait, Searches};
pub use server::{Pipe, Server};
pub use sql::{Access, Cursor, Isolation, Kind, Modes, Part, Sql};
