//! Listeners, and which requests they accept.

pub(crate) mod guard;
pub(crate) mod listen;
pub(crate) mod method;
