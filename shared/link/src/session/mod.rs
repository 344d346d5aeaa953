//! A multiplexed stream to the coordinator that reconnects automatically.
//!
//! A [`Session`] belongs to one client or agent. It connects to the leader in the background and
//! retries indefinitely. Requests wait for a connection for as long as their caller allows. There
//! are three ways to send:
//!
//! | method | response | after a connection failure |
//! |---|---|---|
//! | [`Session::call`] | awaited | resent if the caller marked it idempotent, otherwise [`SessionError::Unknown`] |
//! | [`Session::delivery_slot`] | acknowledgment only | resent until acknowledged |
//! | [`Session::send`] | none | not kept once written; the [`Role`] can resend it |
//!
//! All frames go through one queue, in order. The writer yields once before each write, so that
//! requests from many tasks are batched.
//!
//! Once a session knows its cluster, it refuses any other, so the data of two clusters never mixes.

mod address;
mod connect;
mod credentials;
mod dialer;
mod error;
mod frames;
mod handle;
mod limits;
mod role;
mod shared;
mod status;
pub(crate) mod unary;

pub use address::{DEFAULT_COORDINATOR, normalize_address, normalize_addresses};
pub use credentials::Credentials;
pub use dialer::Dialer;
pub use error::{ClusterId, ConnectProblem, SessionError};
pub use frames::{BranchFrames, Frames, Outbound, TransactionFrames};
pub use handle::{Call, DeliverySlot, SendSlot, Session, SessionOptions};
pub use limits::SessionLimits;
pub use role::{QueuedFrames, Role};
pub use status::SessionStatus;
