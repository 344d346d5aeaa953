//! Tests the kit the way users run it on their handlers.

#[cfg(feature = "coordinator")]
mod attribute;
mod callbacks;
mod handlers;
#[cfg(feature = "coordinator")]
mod local;
mod sagas;
#[cfg(feature = "coordinator")]
mod sqlx_code;
mod subscribers;
