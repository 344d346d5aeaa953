//! The modes in which the application's own handlers do the work.

pub(crate) mod action;
pub mod idempotency;
pub(crate) mod message;
pub(crate) mod pools;
pub mod saga;
pub(crate) mod served;
pub mod tcc;
pub mod three_phase;
