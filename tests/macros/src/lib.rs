//! Compiles the examples in the macros' documentation.
//!
//! They are not doctests of the macros' own crates, because Cargo would compile the agent, sqlx and
//! tonic a second time for those, with the features of build dependencies.

#[cfg(doctest)]
#[doc = include_str!("../../../rm-agent/macros/src/tcc.md")]
mod tcc {}

#[cfg(doctest)]
#[doc = include_str!("../../../rm-agent/macros/src/three_phase.md")]
mod three_phase {}

#[cfg(doctest)]
#[doc = include_str!("../../../rm-agent/macros/src/saga_step.md")]
mod saga_step {}

#[cfg(doctest)]
#[doc = include_str!("../../../rm-agent/macros/src/subscriber.md")]
mod subscriber {}

#[cfg(doctest)]
#[doc = include_str!("../../../tm-client/macros/src/global_transaction.md")]
mod global_transaction {}
