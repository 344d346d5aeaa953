//! Integration tests of the log, on real and fault-injecting file systems.
#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod faults;
mod golden;
mod lifecycle;
mod raw;
mod recorder;
mod snapshots;
