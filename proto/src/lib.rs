//! Accede's wire types, which transaction managers, resource managers, operators and the
//! coordinator exchange.
//!
//! The messages are generated from `proto/accede/v1/*.proto`, which also documents them. After
//! changing those files, run `./dev bless` to regenerate the code.

pub mod callback;
pub mod cloud_event;
pub mod header;
pub mod message;
mod proof;
#[doc(hidden)]
pub mod repair_sql;
#[doc(hidden)]
pub mod retryable;
pub mod rows;
#[doc(hidden)]
pub mod secret;
#[doc(hidden)]
pub mod text_file;
mod trace;
#[doc(hidden)]
pub mod waits;
mod xid;

pub use proof::{PROOF_HEADER, ProofKey};
pub use trace::{TRACEPARENT, TraceContext};
pub use xid::{ParseXidError, XID_HEADER, XID_HEADER_SEATA, Xid, XidParts};

/// Starts the reason for rolling back a transaction that would commit without some of its writes.
#[doc(hidden)]
pub const LOST_WRITES: &str = "writes were lost: ";

/// Version 1 of the protocol.
#[allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    reason = "generated; the .proto files hold the documentation"
)]
pub mod v1 {
    include!("generated/accede.v1.rs");

    /// Leaves out the holder's secret.
    impl std::fmt::Debug for Holder {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.debug_struct("Holder").finish_non_exhaustive()
        }
    }

    /// The compiled descriptors of all services, for server reflection.
    pub const FILE_DESCRIPTORS: &[u8] = include_bytes!("generated/accede.bin");
}
