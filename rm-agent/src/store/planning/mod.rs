//! Code shared by the statement planners of all databases.

pub(super) mod allowed;
pub(super) mod fired;
pub(super) mod remembered;
pub(super) mod renewal;
#[cfg(feature = "schema")]
pub(super) mod samples;
