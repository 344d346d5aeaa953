//! The state machine, driven by recorded scenarios and by a search through small worlds.

mod scenarios;
mod small_worlds;
mod story;
