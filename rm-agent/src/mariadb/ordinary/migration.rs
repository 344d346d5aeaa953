//! The wait of a [migration](crate::engine::migration) on MariaDB and MySQL. DDL commits by itself there,
//! so a branch can still commit between this wait and the statement.

use tokio::time::sleep;

use super::{
    footprint::Outline,
    statement::{Ordinary, deadline},
    transaction::work,
};
use crate::{
    at::access::{Migration, Reach},
    clock,
    engine::migration::undecided_in_table,
    error::Error,
    limits,
    mariadb::AtPool,
};

impl AtPool {
    /// A session that `has_locks` gives way to a writer that may need them.
    pub(in crate::mariadb) async fn before_migration(
        &self,
        Migration { reach, names, .. }: &Migration,
        has_locks: bool,
    ) -> Result<(), sqlx::Error> {
        let (text, mut outline) = (format!("INSERT {}", names.join(" ")), Outline::default());
        names.iter().for_each(|name| outline.rest.add_rows(name));
        let mut ordinary = match reach {
            // It may read through views and functions, which are followed only for a text that writes.
            Reach::Copies => Ordinary::new(work(&text), false),
            Reach::Extends | Reach::Changes => Ordinary::with_outline(work(&text), outline),
        };
        if has_locks {
            return ordinary.wait_with_locks(self).await;
        }
        let (conflicts, deadline) = (ordinary.conflicts(self).await?, deadline(self));
        loop {
            match conflicts.wait(self, deadline).await {
                // The writer is rolling back or blocked, which is not this session's fault.
                Err(error) if error.is_retryable() && clock::now() < deadline => {
                    sleep(limits::BLOCKED_AGAIN).await;
                }
                Err(Error::Refused(refused)) if clock::now() >= deadline => {
                    // Records await their removal for a moment, so the latest is the likeliest.
                    let latest = conflicts.records.last().map_or(0, |record| record.xid);
                    let holder = refused
                        .holder
                        .map_or(latest, |xid| xid.as_u64().cast_signed());
                    return Err(undecided_in_table(holder).into());
                }
                waited => return Ok(waited?),
            }
        }
    }
}
