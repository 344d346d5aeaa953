//! Compiles the examples in the manual as doctests.

#[doc = include_str!("../../docs/guides/rust-service.md")]
#[doc = include_str!("../../docs/guides/brokers.md")]
#[doc = include_str!("../../docs/guides/gateway.md")]
#[doc = include_str!("../../docs/guides/idempotency.md")]
#[doc = include_str!("../../docs/guides/locks.md")]
#[doc = include_str!("../../docs/guides/messages.md")]
#[doc = include_str!("../../docs/guides/saga.md")]
#[doc = include_str!("../../docs/guides/tcc.md")]
#[doc = include_str!("../../docs/guides/three-phase.md")]
#[doc = include_str!("../../docs/guides/xa.md")]
#[doc = include_str!("../../docs/reference/locks-and-ids.md")]
#[doc = include_str!("../../docs/reference/rust.md")]
mod pages {}
