//! Propagates a transaction between services in HTTP headers.
//!
//! A client's middleware adds the current transaction's headers to each request, and rolls the
//! transaction back if the call fails. A server's middleware reads them, and runs the handler and its
//! streaming response body in that transaction.
//!
//! | header | meaning |
//! |---|---|
//! | `x-accede-xid` | the XID, as 16 hex digits |
//! | `x-accede-proof` | a keyed hash of the XID, which an outsider cannot guess |
//! | `tx_xid` | Seata's name for the same header; read but never written |
//! | `x-accede-deadline-ms` | milliseconds until the coordinator rolls back, counted from when the request was sent |
//! | `x-accede-call` | a random id by which a repeated call is noticed |
//!
//! A request without these headers is not in a transaction. A request with invalid headers, or
//! without the proof of its XID, is refused (gRPC `INVALID_ARGUMENT`, HTTP 400). Running it outside
//! its transaction would make its writes permanent even if the transaction rolls back.
//!
//! | for | use |
//! |---|---|
//! | tonic and axum servers | [`IncomingXidLayer`], or [`StrictIncomingXidLayer`] to refuse requests without a transaction |
//! | actix-web servers | the crate `accede-actix-web` |
//! | tonic clients | [`StrictGrpcXid`] |
//! | other tower clients | [`StrictOutgoingXidLayer`] |
//! | reqwest | `StrictOutgoingXidMiddleware`, with the feature `reqwest` |

mod admitted;
mod ask;
mod body;
mod call;
mod headers;
mod incoming;
mod lost;
mod once;
mod proof;
mod refusal;
#[cfg(feature = "reqwest")]
mod reqwest_client;
mod strict_grpc;
mod strict_outgoing;

pub use accede_proto::{PROOF_HEADER, XID_HEADER, XID_HEADER_SEATA};
pub use body::IncomingBody;
pub use headers::{
    CALL_HEADER, CONTEXT_HEADER, DEADLINE_HEADER, InvalidHeader, JOINED_HEADER,
    ROLLBACK_ONLY_HEADER, WRITTEN_HEADER, read, remove, write,
};
pub use incoming::{
    IncomingFuture, IncomingXid, IncomingXidLayer, LocalIncomingXidLayer, StrictIncomingXidLayer,
};
pub(crate) use refusal::plain_response;
#[cfg(feature = "reqwest")]
pub use reqwest_client::StrictOutgoingXidMiddleware;
pub use strict_grpc::{OutgoingXid, OutgoingXidLayer, StrictGrpcXid};
pub use strict_outgoing::{StrictOutgoingFuture, StrictOutgoingXid, StrictOutgoingXidLayer};
#[doc(hidden)]
pub use {
    crate::session::unary::learn_proof_key,
    admitted::{Admitted, Ending, Permission, Verdict, WithoutXid},
    proof::Doubt,
    refusal::{Refusal, is_grpc},
};
