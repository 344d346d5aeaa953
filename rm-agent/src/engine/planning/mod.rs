//! Code shared by the statement planners of all databases.

pub(crate) mod allowed;
pub(crate) mod metadata_cache;
pub(crate) mod renewal;
#[cfg(feature = "schema")]
pub(crate) mod samples;
pub(crate) mod trigger_events;
