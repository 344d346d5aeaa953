//! Makes a statement wait for the undecided rows that it would miss, because other held sessions hide them.
//!
//! The rows that it does find are the business of [`reads`](super::reads), and of the server's row locks.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use accede_proto::{
    rows::{Footprint, Hiders, Proof},
    v1::RowSet,
};

use super::{Connection, Place, Step, local::Status, pipeline::Effect, reads::Source};
use crate::{
    ErrorResponse, Scope,
    postgres::{
        codes,
        held::{
            Access, Bound, Host, Isolation, Kind, Part, SearchWait, Sql,
            settings::DEFAULT_ISOLATION,
        },
        message,
    },
};

const TIMEOUTS: &str = "SELECT \
    (extract(epoch FROM pg_catalog.current_setting('lock_timeout')::interval) * 1000)::int8, \
    (extract(epoch FROM pg_catalog.current_setting('statement_timeout')::interval) * 1000)::int8";

/// What remains to be done for the client's latest statement.
#[derive(Debug, Default)]
pub(super) struct Search {
    /// What it may change.
    pub(super) changed: Vec<RowSet>,
    /// The rows that its probes are expected to find.
    pub(super) probed: Vec<RowSet>,
    /// The rows that it [looks up](super::lookups), and when it began.
    pub(super) looked_up: Option<(Vec<RowSet>, Instant)>,
    /// The rows in which it may [overwrite](super::stale_reads) an unseen change, and when they were read.
    pub(super) overwritten: Vec<(RowSet, Instant)>,
}

impl<'a> Bound<'a> {
    pub(super) fn text(text: &'a [u8]) -> Self {
        Self {
            text,
            parameters: None,
        }
    }

    /// `parameters` is the end of a Bind message.
    pub(super) fn of(sql: &'a Sql, source: Source<'a>, parameters: &'a [u8]) -> Self {
        let types = source.prepared().and_then(|it| it.types.as_deref());
        Self {
            text: &sql.text,
            parameters: types.zip(message::parameter_values(parameters)),
        }
    }
}

impl<H: Host> Connection<'_, H> {
    /// Precedes each statement of the client. If it `ends_batch`, it can run again.
    pub(super) async fn begin_search(
        &mut self,
        sql: &Arc<Sql>,
        statement: Bound<'_>,
        ends_batch: bool,
    ) -> Step {
        self.batch.search = Search::default();
        let has_rows = sql.access > Access::None;
        let is_relayed = self.scope.open_xid().map(Place::Peer) == Some(self.servers.current);
        if !has_rows || !self.options.reads_wait || is_relayed {
            return Ok(());
        }
        let is_exact = sql.is_write() || sql.effects.locks_rows;
        let has_stale_reads = self.scope.current == Scope::Local && !self.stale_reads.is_empty();
        if self.scope.reads_wait() || is_exact && has_stale_reads {
            // This future is large, and plain traffic does not need it.
            return Box::pin(self.search(sql, statement, ends_batch)).await;
        }
        if !is_exact {
            self.stale_reads.note(sql, statement, self.host.now());
        }
        Ok(())
    }

    /// Precedes a Query that could be relayed as it is. Returns false if a statement needs the proxy afterward.
    pub(super) async fn search_before_relay(&mut self, parts: &[Part], text: &[u8]) -> Step<bool> {
        for part in parts {
            let statement = Bound::text(&text[part.span.clone()]);
            self.begin_search(&part.like, statement, parts.len() == 1)
                .await?;
            if self.batch.search.looked_up.is_some() || !self.batch.search.overwritten.is_empty() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn search(&mut self, sql: &Sql, statement: Bound<'_>, ends_batch: bool) -> Step {
        self.batch.has_write |= sql.is_write();
        let mut footprint = match &sql.kind {
            Kind::Execute(name) => {
                let prepared = self.statements.get(name);
                self.batch.has_write |= prepared.is_some_and(|it| it.sql.is_write());
                let text = prepared.map(|it| it.query());
                self.host
                    .footprint(Bound::text(text.unwrap_or_default()))
                    .await
            }
            _ => self.host.footprint(statement).await,
        };
        self.compare_with_stale_reads(sql, &footprint).await;
        self.batch.search.changed = std::mem::take(&mut footprint.changed);
        if !self.scope.reads_wait() || self.local.status == Status::Failed {
            return Ok(());
        }
        if !self.sees_latest_rows() && Box::pin(self.check_snapshot(sql, &footprint)).await? {
            return Ok(());
        }
        let Footprint {
            mut found,
            mut searched,
            looked_up,
            proofs,
            ..
        } = footprint;
        if self.sees_latest_rows() {
            let selects = sql.query.iter().flat_map(|query| &query.selects);
            let tables = Vec::from_iter(selects.flat_map(|select| &select.tables));
            let is_probed = |rows: &mut RowSet| {
                tables
                    .iter()
                    .any(|(name, _)| name.eq_ignore_ascii_case(&rows.table))
            };
            self.batch.search.probed = found.extract_if(.., is_probed).collect();
        }
        searched.extend(found);
        let may_run_again = ends_batch && !looked_up.is_empty() && self.may_run_again();
        if !may_run_again {
            searched.extend(looked_up.iter().cloned());
        }
        self.await_rows(&searched, &proofs, sql).await?;
        self.batch.search.looked_up = may_run_again.then(|| (looked_up, self.host.now()));
        Ok(())
    }

    fn sees_latest_rows(&mut self) -> bool {
        let least = self.scope.open_xid().map(|_| self.options.isolation);
        let level = self.servers.held_level().or(least).unwrap_or_default();
        level.max(self.isolation()) == Isolation::ReadCommitted
    }

    /// Whether the client has set its default isolation level since the proxy last read that.
    pub(super) fn may_have_new_level(&self) -> bool {
        self.settings.is_stale && self.settings.names.contains(DEFAULT_ISOLATION)
    }

    /// Follows a batch. Inside a transaction, the query would take the snapshot.
    pub(super) async fn read_default_level(&mut self) -> Step {
        let is_idle = self.local.status == Status::Idle && self.servers.current == Place::Own;
        if is_idle && self.batch.error.is_none() && self.options.reads_wait {
            self.read_settings().await?;
        }
        Ok(())
    }

    /// Whether the next statement can run again after the end of its batch.
    fn may_run_again(&mut self) -> bool {
        let ends = |effect: &Effect| match effect {
            Effect::Runs(statements) => statements
                .iter()
                .any(|it| matches!(it.kind, Kind::End { .. })),
            _ => false,
        };
        let unanswered = &self.servers.pipeline.unanswered;
        !unanswered.iter().any(|sent| ends(&sent.effect))
            && self.batch.search.overwritten.is_empty()
            && self.sees_latest_rows()
            && (self.local.status == Status::Open || self.situation().is_first())
    }

    /// Returns once no other transaction hides any of these rows that it had changed before.
    pub(super) async fn await_rows(
        &mut self,
        rows: &[RowSet],
        proofs: &[Proof],
        sql: &Sql,
    ) -> Step {
        if rows.is_empty() {
            return Ok(());
        }
        let hiders = self
            .host
            .present_hiders(self.scope.open_xid(), rows, proofs)
            .await;
        self.await_hiders(hiders, sql).await
    }

    pub(super) async fn await_hiders(&mut self, mut hiders: Hiders, sql: &Sql) -> Step {
        let xid = self.scope.open_xid();
        hiders
            .list
            .retain(|hider| !hider.is_visible && Some(hider.xid) != xid);
        if !hiders.call_for_wait() {
            return Ok(());
        }
        self.enter(sql.access == Access::Read).await?;
        if self.servers.is_peer() {
            return Ok(());
        }
        let (mut limit, mut statement_limit) = (self.options.lock_wait, None);
        // Otherwise any statement would take the snapshot.
        if self.sees_latest_rows() && !self.may_have_new_level() {
            let [lock_limit, own] = self.read_timeouts().await?;
            let takes_locks = sql.is_write() || sql.effects.locks_rows;
            let applies = |it: &Duration| {
                if *it < limit {
                    takes_locks
                } else {
                    xid.is_none()
                }
            };
            limit = lock_limit.filter(applies).unwrap_or(limit);
            statement_limit = own.filter(|it| *it < limit);
        }
        let wait = SearchWait {
            xid,
            hiders: &hiders,
            limit: statement_limit.unwrap_or(limit),
        };
        let Some(writer) = self.host.await_hiders(wait).await? else {
            return Ok(());
        };
        if statement_limit.is_some() {
            let message = format!(
                "canceling statement due to statement timeout, while it waited for the global transaction {writer}"
            );
            return Err(ErrorResponse::new(codes::QUERY_CANCELED, &message).into());
        }
        let message = format!(
            "a search for {} has waited for the global transaction {writer} for all of --lock-wait or \
             lock_timeout; see `accede tx why {writer}`, and if that is this request's transaction, read under \
             its XID",
            hiders.subject()
        );
        // The searcher may have been in the writer's way, as by using the last connection of a pool.
        let code = if xid.is_some() && limit == self.options.lock_wait {
            codes::SERIALIZATION_FAILURE
        } else {
            codes::LOCK_NOT_AVAILABLE
        };
        Err(ErrorResponse::new(code, &message).into())
    }

    /// The session's `lock_timeout` and `statement_timeout`.
    async fn read_timeouts(&mut self) -> Step<[Option<Duration>; 2]> {
        self.settle().await?;
        // A procedure can commit only if it begins its transaction.
        let is_alone = self.servers.current == Place::Own
            && self.local.status == Status::Idle
            && !self.batch.is_aside
            && self.situation().is_first();
        self.servers.send_command(TIMEOUTS, Effect::None);
        if is_alone {
            self.sync().await?;
        } else {
            self.settle().await?;
        }
        let millis = |index: usize| self.batch.row.get(index)?.parse().ok().filter(|it| *it > 0);
        Ok([0, 1].map(|index| millis(index).map(Duration::from_millis)))
    }

    /// Precedes the acknowledgment of a local commit on the held session.
    pub(super) async fn report_changes(&mut self) -> Step {
        let changes = std::mem::take(&mut self.local.changes).into_sets();
        let has_work = self.local.has_work || self.servers.branch().is_some_and(|it| it.has_work);
        if has_work
            && !changes.is_empty()
            && let Err(error) = Box::pin(self.host.report_hidden(changes)).await
        {
            self.lose(&error, true);
            return self.settle().await;
        }
        Ok(())
    }

    /// Precedes the end of a batch.
    pub(super) async fn report_duplicate(&mut self) {
        let error = self.batch.error.as_ref();
        if let Some(error) = error.filter(|it| it.code() == codes::UNIQUE_VIOLATION)
            && let Some(xid) = self.scope.open_xid()
        {
            // The error may name a partition, whose rows are reported under its root.
            let mut written = self.local.changes.sets().to_vec();
            let is_named = |it: &RowSet| {
                error
                    .field(b't')
                    .is_some_and(|name| name.eq_ignore_ascii_case(&it.table))
            };
            if written.iter().any(is_named) {
                written.retain(is_named);
            }
            Box::pin(self.host.note_duplicate((xid, written), error)).await;
        }
    }
}
