//! Keeps a write that belongs to no global transaction from making a rollback stuck.
//!
//! The statement itself runs unchanged, so its rows are not known. Its [`Footprint`] covers all that
//! it may touch, and is compared with the open undo records. The coordinator is asked only about
//! records that overlap it.

pub(super) mod footprint;
mod marks;
mod migration;
pub(super) mod records;
pub(super) mod rows;
mod skipping;
pub(super) mod statement;
mod transaction;

use std::{collections::BTreeSet, sync::Arc, time::Instant};

use tokio::time::sleep;

use self::{footprint::Footprint, records::OpenRecord};
use super::AtPool;
use crate::{
    clock,
    context::Kind,
    error::Error,
    limits,
    registrar::{LockKey, RefusalCode, Refused, RowCheck},
};

/// The undecided branches that a statement must wait for.
#[derive(Default)]
pub(super) struct Conflicts {
    records: Vec<Arc<OpenRecord>>,
    /// One row lock of each branch.
    locks: BTreeSet<LockKey>,
    /// The XIDs of the branches whose row locks are unknown.
    without_lock: Vec<i64>,
    /// The statement is known to touch a row of one of them.
    pub(super) is_certain: bool,
}

impl Conflicts {
    /// Adds the branches among `records` that overlap the footprint.
    pub(super) async fn add(
        &mut self,
        pool: &AtPool,
        footprint: &Footprint,
        records: Vec<Arc<OpenRecord>>,
    ) -> Result<(), sqlx::Error> {
        for record in records {
            if let Some(overlap) = record.overlap(pool, footprint).await? {
                if let Some(lock) = overlap.lock {
                    self.locks.insert(lock);
                } else {
                    self.without_lock.push(record.xid);
                }
                self.is_certain |= overlap.is_certain;
                self.records.push(record);
            }
        }
        Ok(())
    }

    /// Waits until none of the branches can be undone. The error is retryable if one of them is
    /// rolling back or blocked, because it may need the caller's locks.
    pub(super) async fn wait(&self, pool: &AtPool, deadline: Instant) -> Result<(), Error> {
        let locks: Vec<LockKey> = self.locks.iter().cloned().collect();
        for locks in locks.chunks(limits::MAX_ROW_LOCKS) {
            let check = pool.registrar().check_locks(RowCheck {
                xid: None,
                resource: pool.resource().into(),
                row_locks: locks.to_vec(),
                wait_limit: deadline.saturating_duration_since(clock::now()),
            });
            let check = pool.ask_coordinator(Kind::Ordinary, check);
            check.await.map_err(|mut refused| {
                if !self.is_certain {
                    refused.message += "; the statement's rows are not known in advance, so it \
                        waits for all undecided changes of the tables that it may reach; retry it, \
                        or give its keys as plain values";
                }
                refused
            })?;
        }
        self.wait_without_lock(pool, deadline).await?;
        self.records.iter().for_each(|record| record.settle());
        Ok(())
    }

    async fn wait_without_lock(&self, pool: &AtPool, deadline: Instant) -> Result<(), Error> {
        loop {
            let undecided = pool.undecided_among(self.without_lock.clone(), None).await;
            let Some(holder) = undecided.first() else {
                return Ok(());
            };
            if clock::now() >= deadline {
                let message = format!(
                    "a table's primary key has changed while the global transaction {holder:016x} has \
                     undecided rows in it; retry the statement once that transaction has ended"
                );
                return Err(Refused::new(RefusalCode::LockWaitTimedOut, message).into());
            }
            sleep(limits::BLOCKED_AGAIN).await;
        }
    }
}
