//! Propagates a transaction between services in HTTP headers.
//!
//! [`OutgoingXidLayer`] adds the current transaction's headers to each request of a tonic channel
//! or any other tower HTTP client. [`IncomingXidLayer`] reads them in a tonic server or an axum
//! router, and runs the handler and its streaming response body in that transaction. With the
//! `reqwest` feature, `OutgoingXidMiddleware` adds the headers for reqwest clients.
//!
//! | header | meaning |
//! |---|---|
//! | `x-accede-xid` | the XID, as 16 hex digits |
//! | `tx_xid` | Seata's name for the same header; read but never written |
//! | `x-accede-deadline-ms` | milliseconds until the coordinator rolls back, counted from when the request was sent |
//! | `x-accede-call` | at [safety level](crate::safety) 1, a random id by which a repeated call is noticed |
//!
//! A request without these headers is not in a transaction. A request with invalid headers is
//! refused (gRPC `INVALID_ARGUMENT`, HTTP 400), because running it outside its transaction would
//! make its writes permanent even if the transaction rolls back.
//!
//! | for | basic | strict (recommended) |
//! |---|---|---|
//! | servers | [`IncomingXidLayer`] | [`StrictIncomingXidLayer`]: refuses requests without a transaction |
//! | actix-web servers | in the crate `accede-actix-web` | the same |
//! | tonic clients | [`OutgoingXid`] | [`StrictGrpcXid`]: an error status causes a rollback |
//! | other tower clients | [`OutgoingXidLayer`] | [`StrictOutgoingXidLayer`]: an error status causes a rollback |
//! | reqwest | `OutgoingXidMiddleware` | `StrictOutgoingXidMiddleware`: an error status causes a rollback |
//!
//! Any caller that can send these headers can join a transaction, so use the layer only on services
//! that are reachable solely by your own services.

mod admitted;
mod body;
mod call;
mod headers;
mod incoming;
mod lost;
mod once;
mod outgoing;
mod refusal;
#[cfg(feature = "reqwest")]
mod reqwest_client;
mod strict_grpc;
mod strict_outgoing;

pub use accede_proto::{XID_HEADER, XID_HEADER_SEATA};
pub use body::IncomingBody;
pub use headers::{
    CALL_HEADER, CONTEXT_HEADER, DEADLINE_HEADER, InvalidHeader, JOINED_HEADER,
    ROLLBACK_ONLY_HEADER, WRITTEN_HEADER, read, remove, write,
};
pub use incoming::{
    IncomingFuture, IncomingXid, IncomingXidLayer, LocalIncomingXidLayer, StrictIncomingXidLayer,
};
pub use outgoing::{OutgoingXid, OutgoingXidLayer};
pub(crate) use refusal::plain_response;
#[cfg(feature = "reqwest")]
pub use reqwest_client::{OutgoingXidMiddleware, StrictOutgoingXidMiddleware};
pub use strict_grpc::StrictGrpcXid;
pub use strict_outgoing::{StrictOutgoingFuture, StrictOutgoingXid, StrictOutgoingXidLayer};
#[doc(hidden)]
pub use {
    admitted::{Admitted, Ending, Permission, Verdict, WithoutXid},
    refusal::{Refusal, is_grpc},
};
