//! What the two layers share that let a request with an `Idempotency-Key` take effect once: the agent's
//! for local transactions, and the gateway's for global ones. Not for applications.

mod answer;
pub mod limits;
mod request;

pub use answer::{Answer, plain, whole};
pub use request::{Caller, MalformedKey, digest, id, key};
