//! The replication core: the log's integration with openraft.

pub(crate) mod core;
pub(crate) mod engine;
pub(crate) mod machine;
pub(crate) mod members;
pub(crate) mod network;
pub(crate) mod replica;
pub(crate) mod store;
pub(crate) mod types;

#[cfg(test)]
mod suite;
