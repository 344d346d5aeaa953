//! Refuses a statement whose transaction keeps a snapshot that lacks rows which were only hidden from it.
//!
//! On a direct connection, the snapshot would have had them, and no wait can add them later.

use std::time::Instant;

use accede_proto::{
    rows::{Footprint, Hiders},
    v1::RowSet,
};

use super::{
    Connection, Place, Step, Stop,
    batch::Check,
    local::Status,
    reads::{Probing, Read, Source},
    send::NO_PARAMETERS,
};
use crate::{
    ErrorResponse,
    postgres::{
        codes,
        held::{Access, Host, Sql},
    },
};

impl<H: Host> Connection<'_, H> {
    /// Precedes all I/O, because a statement takes no snapshot while it is still in the proxy's buffer.
    pub(super) fn note_snapshot(&mut self) {
        let is_own = self.servers.current == Place::Own;
        let snapshot = match self.servers.branch().map(|it| &mut it.transaction) {
            Some(Some(transaction)) => &mut transaction.snapshot,
            None if is_own && self.local.needs_snapshot => &mut self.local.snapshot,
            _ => return,
        };
        snapshot.get_or_insert_with(|| self.host.now());
    }

    /// When the current server's transaction has taken its first snapshot.
    async fn snapshot(&mut self) -> Step<Option<Instant>> {
        self.enter(false).await?;
        Ok(match self.servers.branch() {
            Some(branch) => branch.transaction.and_then(|it| it.snapshot),
            None => self.local.snapshot,
        })
    }

    /// Precedes a statement above READ COMMITTED. Returns false if that takes the snapshot, and so can wait.
    pub(super) async fn check_snapshot(&mut self, sql: &Sql, footprint: &Footprint) -> Step<bool> {
        let Some(taken) = self.snapshot().await? else {
            // A peer does all this itself.
            return Ok(self.servers.is_peer());
        };
        let is_ordinary = self.scope.open_xid().is_none();
        if is_ordinary
            && self.modes().is_read_only == Some(true)
            && self.local.access > Access::None
        {
            return Ok(true);
        }
        let mut rows = Vec::from_iter(footprint.sought().cloned());
        let mut writers = self.hidden_at(&rows, taken).await;
        if !writers.list.is_empty() {
            if self.renew_snapshot().await? {
                return Ok(false);
            }
            for proof in &footprint.proofs {
                if self.finds_row(&proof.query, sql).await? {
                    rows.retain(|it| *it != proof.rows);
                }
            }
            let undecided = self.hidden_at(&rows, taken).await;
            self.await_hiders(undecided, sql).await?;
            writers = self.hidden_at(&rows, taken).await;
            writers.list.retain(|it| it.has_committed);
        }
        if let Some(writer) = writers.list.first() {
            let message = format!(
                "this transaction's snapshot lacks {} that the global transaction {} has committed; retry the \
                 transaction, or use READ COMMITTED",
                writers.subject(),
                writer.xid
            );
            self.local.outdated = Some(ErrorResponse::new(codes::SERIALIZATION_FAILURE, &message));
        }
        // Ordinary work may go on until it writes, because a report is consistent in any snapshot.
        let writes = sql.is_write() || !self.batch.search.changed.is_empty();
        match self
            .local
            .outdated
            .clone()
            .filter(|_| writes || !is_ordinary)
        {
            Some(error) => Err(self.refuse_for_snapshot(error).await),
            None => Ok(true),
        }
    }

    /// The other transactions that were hiding some of these rows at that time.
    async fn hidden_at(&mut self, rows: &[RowSet], time: Instant) -> Hiders {
        if rows.is_empty() {
            return Hiders::default();
        }
        let mut hiders = self.host.hiders(rows, time).await;
        let own = self.scope.xid();
        hiders
            .list
            .retain(|it| it.was_hidden && Some(it.xid) != own);
        hiders
    }

    /// Begins the transaction again if nothing has used its snapshot, as when a statement was only prepared.
    async fn renew_snapshot(&mut self) -> Step<bool> {
        self.settle().await?;
        let is_unused = self.local.access == Access::None;
        let may_end = self.local.status == Status::Open || self.servers.current == Place::Own;
        Ok(is_unused && may_end && self.suspend().await? && self.snapshot().await?.is_none())
    }

    async fn finds_row(&mut self, query: &str, sql: &Sql) -> Step<bool> {
        let read = Read {
            sql,
            source: Source::Text,
            parameters: NO_PARAMETERS,
            only_reads: false,
        };
        self.settle().await?;
        let probe = format!("SELECT EXISTS ({query})");
        let result = self.run_probe(probe.as_bytes(), read, Probing::Reads);
        Ok(matches!(result.await?, Check::Found(value) if value == "t"))
    }

    /// A local retry cannot help if it would inherit the snapshot.
    async fn refuse_for_snapshot(&mut self, error: ErrorResponse) -> Stop {
        if let Err(stop) = self.settle().await {
            return stop;
        }
        let branch = self.servers.branch();
        if !branch.is_some_and(|it| it.is_doomed_by(&error, self.options)) {
            return error.into();
        }
        self.client.release_withheld();
        self.report(&error);
        self.doom_after(&error);
        Stop::Skip
    }
}
