//! What the coordinator says, in words for people. The command line and the console share them.

pub mod members;
pub mod text;
pub mod why;
pub mod words;
