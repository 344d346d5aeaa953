//! The rules and limits that the coordinator and its agents must agree on.
//!
//! They have a crate of their own so that an agent does not compile the coordinator's core, and the
//! `no_std` core does not depend on the wire types.
#![no_std]

extern crate alloc;

pub mod limits;
pub mod three_phase;
