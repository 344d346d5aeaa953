//! Lets Diesel and tokio-postgres join global transactions through `accede proxy`.
//!
//! The proxy assigns a connection's writes to the XID that the connection last sent. These hooks
//! send the current task's XID, or that it has none, whenever a connection leaves its pool. Each
//! module needs the feature of the same name.

#[cfg(any(feature = "diesel", feature = "tokio-postgres"))]
mod bypass;
#[cfg(feature = "deadpool-postgres")]
pub mod deadpool_postgres;
#[cfg(feature = "diesel")]
pub mod diesel;
#[cfg(feature = "tokio-postgres")]
pub mod tokio_postgres;

use accede_link::context::{self, part::Written};

/// Returns the statement that tells the proxy the current task's XID, or that it has none.
///
/// For drivers without a module here: run it on its own each time a task takes a connection.
#[must_use]
pub fn set_xid_statement() -> String {
    // A saga step knows its XID, but must not join that transaction.
    match context::joinable() {
        // The request may already have been released for a retry.
        Some(context) if context.begin_work("a connection's use").is_err() => {
            "SET accede.xid = 'closed'".to_owned()
        }
        Some(context) => {
            context.note_written(Written::Maybe);
            format!("SET accede.xid = '{}'", context.xid())
        }
        // A connection is told only when it is taken, perhaps before a transaction begins. So no mark
        // is implied, or its writes would survive that transaction's rollback.
        None if context::is_local() => "SET accede.xid = 'local'".to_owned(),
        None => "SET accede.xid = ''".to_owned(),
    }
}
