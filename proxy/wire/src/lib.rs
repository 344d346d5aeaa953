//! The wire protocols of PostgreSQL and MySQL as `accede proxy` relays them, without I/O, clocks or
//! threads.
//!
//! **This crate is internal to the `accede` binary, and is not an API for users.** Any release may
//! change it. Services use `accede-tm-client` and `accede-rm-agent`.

pub mod limits;
pub mod loss;
pub mod mysql;
pub mod postgres;
mod scope;
pub mod target;

pub use postgres::doubt::{Doubt, Search};
pub use postgres::error::ErrorResponse;
pub use postgres::login::Client;
pub use postgres::session::{Branch, Buffers, Rows, Session};
pub use postgres::state::State;
pub use postgres::statement::{Event, Request, Rules, Start, Statement, Upcoming};
pub use scope::Scope;
