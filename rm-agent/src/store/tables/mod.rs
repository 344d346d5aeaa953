//! This library's own tables beside the data: fences, messages and leases.

pub(crate) mod fence;
pub(crate) mod lease;
pub(crate) mod messages;
pub(super) mod own_tables;
