//! Formats the coordinator's responses as readable text for the CLI and the console, and contains
//! the other logic that they share.

pub mod bulk;
pub mod escape;
pub mod instances;
pub mod members;
pub mod text;
pub mod waits;
pub mod why;
pub mod words;
