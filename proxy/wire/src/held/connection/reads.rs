//! Makes a read wait for the undecided writers of its rows, with the SQL of [`probe`].

use super::{
    Connection, Place, Step,
    local::{Local, Status},
    output::{ALL_ROWS, Effect, NAME, Owner},
    place::READ_ONLY,
};
use crate::{
    Scope,
    doubt::NONE,
    held::{Access, Host, Isolation, Modes, Query, Sql, Undecided, probe, server::Parsed},
    message::{self, frontend::*},
};

const SAVE_PROBE: &str = "SAVEPOINT \"accede probe\"";
pub(super) const ROLL_BACK_PROBE: &str = "ROLLBACK TO \"accede probe\"";
pub(super) const RELEASE_PROBE: &str = "RELEASE \"accede probe\"";

/// A client's statement that is about to be bound.
#[derive(Clone, Copy)]
pub(super) struct Read<'a> {
    pub(super) sql: &'a Sql,
    /// The end of its Parse message.
    pub(super) types: &'a [u8],
    /// The end of its Bind message.
    pub(super) parameters: &'a [u8],
    /// It could run beside the held session.
    pub(super) only_reads: bool,
}

/// What a probe may do.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Probing {
    /// It can change nothing.
    Reads,
    /// It keeps its row locks.
    Locks,
}

impl<H: Host> Connection<'_, H> {
    /// The statement's query, if it may have to wait.
    pub(super) fn waiting_query<'s>(&self, sql: &'s Sql) -> Option<&'s Query> {
        let may_write = match self.scope {
            Scope::Global(xid) => self.committed != Some(xid),
            Scope::Local => self.local_reads_wait,
            Scope::Plain | Scope::Closed => false,
        };
        sql.query.as_ref().filter(|_| may_write)
    }

    /// Returns once the transactions that had written the read's rows before it have ended.
    pub(super) async fn await_writers(&mut self, query: &Query, read: Read<'_>) -> Step {
        let began = self.host.now();
        self.enter(read.only_reads).await?;
        if matches!(self.servers.current, Place::Peer(_)) {
            return Ok(());
        }
        let deadline = self.host.now() + self.options.lock_wait;
        let mut undecided = self.host.undecided(began).await;
        let mut writers = query.writers(&undecided);
        writers.retain(|xid| Some(*xid) != self.scope.xid());
        while !writers.is_empty() {
            self.settle().await?;
            // An old snapshot would not show the new row, but it makes a write to that row fail.
            let level = self.servers.branch().and_then(|branch| branch.begun);
            let level = level.map_or(self.isolation(), |(_, level)| level);
            if level > Isolation::ReadCommitted || self.local.status == Status::Failed {
                break;
            }
            self.enter(read.only_reads).await?;
            let rows = self.locked_rows(query, read, &undecided).await?;
            if rows.is_empty() {
                break;
            }
            let left = deadline.saturating_duration_since(self.host.now());
            let limit = (left, self.scope == Scope::Local);
            self.wait(&probe::wait(&rows, &writers, limit, self.options))
                .await?;
            // After a writer has ended, the read may find other rows. Newer writers are left out,
            // or a busy row could never be read.
            undecided = self.host.undecided(self.host.now()).await;
            let remaining = &writers & &query.writers(&undecided);
            if remaining == writers {
                break;
            }
            writers = remaining;
        }
        if self.batch.is_aside {
            self.send_own(READ_ONLY);
        }
        Ok(())
    }

    async fn locked_rows(
        &mut self,
        query: &Query,
        read: Read<'_>,
        undecided: &Undecided,
    ) -> Step<String> {
        let (catalog, mut rows) = (self.host.catalog(), Vec::new());
        for select in &query.selects {
            for probe in query.probes(select, read.sql, undecided, &catalog) {
                if let Some(found) = self.run_probe(&probe, read, Probing::Reads).await? {
                    rows.extend((!found.is_empty()).then_some(found));
                    break;
                }
            }
        }
        Ok(rows.join(" "))
    }

    /// Whether the client's own session runs the batch in an implicit transaction.
    pub(super) fn is_outside_block(&self) -> bool {
        let local = &self.local;
        self.servers.current == Place::Own && local.status == Status::Idle && !local.is_wrapped
    }

    pub(super) fn has_run_in_transaction(&self) -> bool {
        let local = &self.local;
        local.access > Access::None || local.has_changed_settings || !self.portals.is_empty()
    }

    /// Sets a savepoint if a probe's error or its Sync would affect the client's other statements.
    /// Returns whether it did.
    pub(super) fn guard_probe(&mut self) -> bool {
        let (is_outside_block, has_run) = (self.is_outside_block(), self.has_run_in_transaction());
        // Outside a block, the Sync would commit the batch's earlier statements.
        let needs_savepoint = !self.batch.is_aside && (has_run || !is_outside_block);
        if needs_savepoint {
            if is_outside_block {
                self.wrap();
            }
            self.send_command(SAVE_PROBE, Effect::None);
        }
        needs_savepoint
    }

    /// Runs a probe with a statement's parameters. Returns `None` if the server rejects it.
    pub(super) async fn run_probe(
        &mut self,
        probe: &[u8],
        read: Read<'_>,
        probing: Probing,
    ) -> Step<Option<String>> {
        let has_savepoint = self.guard_probe();
        self.batch.probed = None;
        if probing == Probing::Reads {
            self.send_command(READ_ONLY, Effect::None);
        }
        self.send_parse(
            (NAME, Parsed::Unknown),
            (probe, read.types),
            Owner::Probe,
            Effect::None,
        );
        let values = message::parameter_values(read.parameters).unwrap_or_default();
        self.send(CLOSE, &[b"P", NAME, b"\0"], Owner::Probe, Effect::None);
        self.send(
            BIND,
            &[NAME, b"\0", NAME, b"\0", values, NONE],
            Owner::Probe,
            Effect::None,
        );
        self.send(
            EXECUTE,
            &[NAME, b"\0", ALL_ROWS],
            Owner::Probe,
            Effect::None,
        );
        self.send(SYNC, &[], Owner::Nobody, Effect::None);
        self.settle().await?;
        if has_savepoint {
            if probing == Probing::Reads || self.batch.probed.is_none() {
                self.send_command(ROLL_BACK_PROBE, Effect::None);
            }
            self.send_command(RELEASE_PROBE, Effect::None);
        }
        Ok(self.batch.probed.take())
    }

    /// Runs the statement that waits, outside the local transaction if that has only read. A
    /// read-only one could not lock, and another would from then on look as if it had written.
    async fn wait(&mut self, statement: &str) -> Step {
        let local = &self.local;
        let is_read_only = local.modes.or(self.settings.default_modes()).is_read_only == Some(true);
        // On its own session, a transaction would begin again with another clock and other modes.
        let is_simple = local.access <= Access::Read
            && !local.has_changed_settings
            && !local.effects.reads_start_time;
        let is_suitable = is_read_only
            || is_simple
            || self.servers.turn.is_some() && local.access < Access::Write;
        let steps_out = local.status == Status::Open && !self.batch.is_aside && is_suitable;
        if !steps_out || !self.suspend().await? {
            self.send_own(statement);
            return self.settle().await;
        }
        let interlude = Local {
            modes: Modes {
                isolation: Some(Isolation::ReadCommitted),
                is_read_only: Some(false),
            },
            // Row-level security may depend on them.
            local_settings: self.local.local_settings.clone(),
            ..Local::default()
        };
        let suspended = std::mem::replace(&mut self.local, interlude);
        let mut waited = self.enter(false).await;
        if waited.is_ok() {
            self.send_own(statement);
            waited = self.sync().await;
        }
        let left = self.roll_back_on_held().await;
        self.local = Local {
            lost: self.local.lost.take(),
            ..suspended
        };
        if waited.is_err() {
            self.local.fail();
        }
        left.and(waited)
    }
}
