//! Conversions between the protocol and the state machine, and how failures are reported.

pub(crate) mod convert;
pub(crate) mod output;
pub(crate) mod refusal;
pub(crate) mod row_locks;
pub(crate) mod submit_error;
