//! Code shared by the statement planners of all databases.

pub(super) mod allowed;
pub(super) mod metadata_cache;
pub(super) mod renewal;
#[cfg(feature = "schema")]
pub(super) mod samples;
pub(super) mod trigger_events;
