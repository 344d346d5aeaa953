//! Delivers phase-two orders to agents and services.

pub(crate) mod callbacks;
pub(crate) mod orders;
pub(crate) mod route;
pub(crate) mod sessions;
