//! The protocol of Apache Seata's clients: version 1, with Seata's own codec and no compression.
//! This crate does not depend on the coordinator.

mod client;
mod frame;
mod incoming;
pub mod names;
mod outgoing;
mod stored;

pub use client::Client;
pub use frame::{Frames, Unreadable};
pub use incoming::{Branch, BranchStatus, BranchType, Finished, Hello, Incoming, Request};
pub use outgoing::{Failure, FailureCode, GlobalStatus, Order, Outgoing, Reply};
pub use stored::Stored;
