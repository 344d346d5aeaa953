//! Clusters of the real log, with the real replication core, on simulated disks, in a simulated network
//! and in simulated time. A seed fixes the faults. It does not fix the election time-outs and the
//! order of tasks, so a failure may need several runs to show again.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod chaos;
mod damage;
mod list;
mod members;
mod network;
mod partitions;
mod world;
