//! Clients of DTM.

mod branches;
mod requests;
mod sdks;
