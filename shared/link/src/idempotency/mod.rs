//! Code shared by the two `Idempotency-Key` layers: the agent's for local transactions, and the
//! gateway's for global ones. Not intended for applications.

mod answer;
mod answers;
pub mod limits;
mod protocol;
mod request;

pub use answer::{Answer, Verdict, whole};
pub use answers::{Answers, HasAnswers};
pub use protocol::Protocol;
pub use request::{Caller, MalformedKey, digest, id, key};
