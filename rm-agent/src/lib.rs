//! Accede's resource manager: distributed transactions on PostgreSQL, MySQL, MariaDB and SQLite
//! through sqlx.
//!
//! [`AtPool`] replaces sqlx's `PgPool`. A statement that runs while a global transaction is active
//! in the task becomes part of a *branch*: the agent records the before and after images of its
//! rows, registers the branch with the coordinator, and writes the undo record in the same local
//! transaction. All other statements run unchanged. With [`XaPool`], the database prepares the
//! branch instead and rolls it back itself. [`RmAgent`] connects a process's pools to the
//! coordinator.

mod agent;
mod cancel_points;
mod clock;
mod context;
#[macro_use]
mod engine;
mod error;
mod global_lock;
pub mod limits;
pub mod mariadb;
pub mod message;
mod modes;
pub mod postgres;
#[doc(hidden)]
pub mod proxied;
mod registrar;
#[cfg(feature = "schema")]
pub mod schema;
pub mod sqlite;
#[cfg(feature = "testkit")]
#[doc(hidden)]
pub mod testkit;

use accede_at as at;
#[doc(hidden)]
pub use accede_link::process;
/// Credentials for the connection to the coordinator.
pub use accede_link::session::Credentials;
pub use accede_link::{
    context::{
        NoTransaction, TransactionContext, carry, current_xid, job, local, scope,
        spawn_in_transaction, suspend,
    },
    propagate,
};
pub use accede_rm_macros::{saga_step, subscriber, tcc, three_phase};
pub use agent::{
    AgentLimits, AgentStatus, ResourceState, ResourceStatus, RmAgent, RmAgentBuilder,
    SessionLimits, SessionStatus,
};
pub use engine::retry::retry;
pub use engine::tables::lease::Lease;
pub use error::{Error, is_retryable};
pub use global_lock::{global_lock, global_lock_within};
pub use modes::{idempotency, saga, tcc, three_phase};
#[doc(no_inline)]
pub use postgres::{
    AtConnection, AtPool, AtPoolBuilder, AtPoolConnection, AtSavepoint, AtTransaction,
    FencedTransaction, XaConnection, XaPool, XaTransaction,
};
#[doc(hidden)]
pub use registrar::{
    ColumnDelta, EscrowLock, LockKey, Registered, Registrar, Registration, RowCheck,
};
pub use registrar::{RefusalCode, Refused};
/// The version of sqlx that this crate uses. Its macros, such as `query!`, look for `sqlx` in the
/// application's own `Cargo.toml`, so depend on the same version there.
#[doc(no_inline)]
pub use sqlx;

/// Describes the row that a lock key refers to.
///
/// Returns `public.stock (7)` for a primary key, and
/// `public.users users_email_key ('ann@example.org')` for a value in a unique index. A key in an
/// unknown format is returned as text if it is text, and in hex otherwise.
#[doc(hidden)]
#[must_use]
pub fn describe_row_lock(key: &[u8]) -> String {
    at::lock_name::describe_row_lock(key)
}

/// The same types, generic over the database: [`AtPool`] is `any::AtPool<sqlx::Postgres>`.
pub mod any {
    pub use crate::engine::{
        AtConnection, AtPool, AtPoolBuilder, AtPoolConnection, AtSavepoint, AtTransaction,
        FencedTransaction, XaConnection, XaPool, XaTransaction,
    };
}
