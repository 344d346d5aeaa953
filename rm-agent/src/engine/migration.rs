//! Keeps a [migration](crate::at::access::Migration) from passing undecided rows. Their undo would
//! otherwise refill a table that was emptied, or write to the successor of one that was renamed.
//!
//! A migration first waits for the undecided writers of its tables. Where DDL is part of a transaction,
//! the commit also waits for those that have come since.

use accede_proto::Xid;

use crate::{
    error::Error,
    registrar::{RefusalCode, Refused},
};

/// The error of a migration that has waited for `holder` in vain.
pub(crate) fn undecided_in_table(holder: i64) -> Error {
    let message = format!(
        "this migration changes or copies a table in which the global transaction {holder:016x} has \
         undecided rows; retry it, or pause the table's writers first, as \"Draining before a \
         migration\" in docs/operations/maintenance.md describes"
    );
    let refused = Refused::new(RefusalCode::HolderBlocked, message);
    let holder = Xid::from_u64(holder.cast_unsigned());
    Refused { holder, ..refused }.into()
}
