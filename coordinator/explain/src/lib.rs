//! Formats the coordinator's responses as readable text for the CLI and the console, and contains
//! the other logic that they share.
//!
//! **This crate is internal to the `accede` binary, and is not an API for users.** Any release may
//! change it. Services use `accede-tm-client` and `accede-rm-agent`.

pub mod bulk;
pub mod escape;
pub mod instances;
pub mod members;
pub mod safety;
pub mod text;
pub mod waits;
pub mod why;
pub mod words;
