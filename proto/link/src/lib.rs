//! What every client of the coordinator shares: the transaction that a task
//! works for, how it travels from one service to the next, and the connection
//! to the coordinator.

mod clock;
pub mod context;
mod endpoint;
#[doc(hidden)]
pub mod idempotency;
pub mod propagate;
pub mod reason;
pub mod session;
pub mod trace;

pub use endpoint::check_endpoint;
