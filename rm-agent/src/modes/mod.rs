//! The modes in which the application's own handlers do the work.

pub(crate) mod action;
pub mod idempotency;
pub mod message;
pub mod saga;
pub mod tcc;
pub mod three_phase;
