//! Listeners, and which requests they accept.

mod authority;
pub(crate) mod body;
pub(crate) mod descriptors;
pub(crate) mod guard;
pub(crate) mod json;
pub(crate) mod listen;
pub(crate) mod lists;
pub(crate) mod method;
pub(crate) mod preface;
pub(crate) mod resolve;
pub(crate) mod throttle;
