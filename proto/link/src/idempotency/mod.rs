//! What the two layers share that let a request with an `Idempotency-Key` take effect once: the agent's
//! for local transactions, and the gateway's for global ones. Not for applications.

mod answer;
pub mod limits;
mod protocol;
mod request;

pub use answer::{Answer, Verdict, whole};
pub use protocol::Protocol;
pub use request::{Caller, MalformedKey, digest, id, key};
