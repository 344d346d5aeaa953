//! Keeps a write from overwriting a change that an earlier query has missed, because it did not wait.
//!
//! A page's queries cost nothing until it writes: only then are they analyzed. The write runs, and so waits
//! for the row's lock if there is one. It fails if a transaction that had hidden a change of those columns
//! at the time of the query has committed.

use std::{collections::VecDeque, sync::Arc, time::Instant};

use accede_proto::rows::Footprint;

use super::{Connection, Step, local::Status, lookups::has_no_rows};
use crate::{
    ErrorResponse,
    limits::{MAX_STALE_READ_BYTES, MAX_STALE_READS, STALE_READS_KEPT},
    postgres::{
        codes,
        held::{Bound, Host, Sql, sql::mentions},
    },
};

#[derive(Debug)]
struct StaleRead {
    sql: Arc<Sql>,
    parameters: Option<(Vec<u8>, Vec<u8>)>,
    at: Instant,
}

/// A client's latest queries that have not waited, oldest first.
#[derive(Debug, Default)]
pub(super) struct StaleReads(VecDeque<StaleRead>);

impl StaleReads {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    pub(super) fn note(&mut self, sql: &Arc<Sql>, statement: Bound<'_>, at: Instant) {
        let size = sql.text.len() + statement.parameters.map_or(0, |it| it.1.len());
        if sql.query.is_none() || size > MAX_STALE_READ_BYTES {
            return;
        }
        if self.0.len() == MAX_STALE_READS {
            self.0.pop_front();
        }
        self.0.push_back(StaleRead {
            sql: Arc::clone(sql),
            parameters: (statement.parameters).map(|(types, values)| (types.into(), values.into())),
            at,
        });
    }
}

impl<H: Host> Connection<'_, H> {
    /// Precedes a statement that waits for its rows or locks them.
    pub(super) async fn compare_with_stale_reads(&mut self, sql: &Sql, footprint: &Footprint) {
        let now = self.host.now();
        let reads = &mut self.stale_reads.0;
        reads.retain(|read| now < read.at + STALE_READS_KEPT);
        if !sql.is_write() {
            let sets = footprint.searched.iter().chain(&footprint.looked_up);
            let tables = Vec::from_iter(sets.filter(|it| !it.table.is_empty()));
            reads.retain(|read| !tables.iter().any(|it| mentions(&read.sql.text, &it.table)));
        }
        for written in &footprint.overwritten {
            for read in reads
                .iter()
                .rev()
                .filter(|it| mentions(&it.sql.text, &written.table))
            {
                let statement = Bound {
                    text: &read.sql.text,
                    parameters: read.parameters.as_ref().map(|it| (&*it.0, &*it.1)),
                };
                let query = self.host.footprint(statement).await;
                let Some(rows) = query.overwritten_by(written).map(|rows| [rows]) else {
                    continue;
                };
                let hiders = self.host.hiders(&rows, read.at).await;
                if hiders.list.iter().any(|hider| hider.was_hidden) {
                    self.batch
                        .search
                        .overwritten
                        .extend(rows.map(|rows| (rows, read.at)));
                }
                // Its result has replaced that of any earlier query for this row.
                if !query.looked_up.is_empty() {
                    break;
                }
            }
        }
    }

    /// Lets the proxy still roll back such a write after it has run.
    pub(super) async fn guard_overwrite(&mut self) -> Step {
        if !self.batch.search.overwritten.is_empty() {
            self.settle().await?;
            if self.local.status == Status::Idle && !self.local.is_wrapped {
                self.wrap();
            }
        }
        Ok(())
    }

    /// Follows it, while its command tag is withheld.
    pub(super) async fn check_overwrite(&mut self) -> Step {
        self.settle().await?;
        let overwritten = std::mem::take(&mut self.batch.search.overwritten);
        if self.client.withheld().is_some_and(has_no_rows) {
            return Ok(());
        }
        for (rows, at) in overwritten {
            let hiders = self.host.hiders(&[rows], at).await.list;
            if let Some(writer) = hiders.iter().find(|it| it.was_hidden && it.has_committed) {
                self.client.discard_withheld();
                self.stale_reads.clear();
                let message = format!(
                    "the global transaction {} has committed a change of {} that an earlier query of this \
                     connection did not see; read again, and retry the local transaction",
                    writer.xid, writer.table
                );
                return Err(ErrorResponse::new(codes::SERIALIZATION_FAILURE, &message).into());
            }
        }
        Ok(())
    }
}
