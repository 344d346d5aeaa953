//! Tests DTM clients.

mod branches;
mod names;
mod requests;
mod sdks;
