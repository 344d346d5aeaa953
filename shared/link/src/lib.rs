//! Code shared by all clients of the coordinator: the task's transaction context, its propagation
//! between services, and the connection to the coordinator.

mod clock;
pub mod context;
mod endpoint;
#[doc(hidden)]
pub mod foreign_error;
#[doc(hidden)]
pub mod idempotency;
#[doc(hidden)]
pub mod process;
pub mod propagate;
pub mod reason;
pub mod session;
pub mod trace;

pub use endpoint::check_endpoint;
