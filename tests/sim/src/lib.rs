//! A deterministic simulation of the whole system, designed to find bugs.
//!
//! Each run is determined by one seed. It has a coordinator (the real state machine on the real
//! segment files and snapshots), model agents with model databases, and model clients with random
//! transactions. The network, the disk and the clocks are faulty at first. Then the faults stop,
//! and all work must finish. Throughout, an oracle checks the invariants, one per file. It treats
//! each response as binding, and a lost response as an unknown outcome.
//!
//! Each seed then also plays a rush of orders through the turn queues.
//!
//! A seed always produces the same run, so any failure can be replayed.

mod agent;
mod args;
mod client;
mod coordinator;
mod database;
mod environment;
mod event_queue;
mod faults;
mod invariants;
mod message;
mod network;
mod operator;
mod oracle;
mod planted;
mod random;
mod runner;
mod rush;
mod sender;
mod trace;
mod work;
mod world;

pub use args::{Arguments, USAGE};
pub use oracle::Violation;
pub use planted::{Found, SEEDS, find_all, names};
pub use runner::{Summary, run, run_many, run_traced, verdict};
pub use world::Run;
