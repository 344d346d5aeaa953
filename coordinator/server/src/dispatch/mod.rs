//! How orders reach agents and services.

pub(crate) mod callbacks;
pub(crate) mod orders;
pub(crate) mod sessions;
