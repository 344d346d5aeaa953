//! What the planners of all databases share.

pub(super) mod allowed;
pub(super) mod fired;
pub(super) mod remembered;
