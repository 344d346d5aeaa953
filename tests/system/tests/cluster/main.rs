//! Tests clusters of real daemons with real clients and agents, administered through the CLI.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod access;
mod compat;
mod faults;
mod hosts;
mod leaders;
mod lists;
mod locks;
mod logs;
mod members;
mod moving;
mod routine;
mod slow;
mod store;
mod torn;
mod world;
