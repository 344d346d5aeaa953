//! The protocol of DTM's SDKs: their requests, the calls to branches, and the meaning of responses.
//! This crate does not depend on the coordinator.

mod global;
mod json;
mod kind;
mod registration;
mod result;
mod service;
mod steps;
mod target;
#[cfg(test)]
mod tests;

pub use global::{Defaults, Global, QUESTION, gid};
pub use kind::Kind;
pub use registration::Registration;
pub use result::{Error, Verdict};
pub use service::Service;
pub use steps::{Step, digest};
pub use target::{TOPIC, Target};

/// The gRPC messages and service.
#[allow(
    missing_docs,
    unreachable_pub,
    unused_qualifications,
    clippy::all,
    clippy::pedantic,
    reason = "generated"
)]
pub mod wire {
    include!("generated/dtmgimp.rs");
}

/// The types stored in the coordinator's log.
#[allow(missing_docs, clippy::pedantic, reason = "generated")]
pub mod kept {
    include!("generated/kept.rs");
}
