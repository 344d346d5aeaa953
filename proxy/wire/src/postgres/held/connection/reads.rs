//! Makes a read wait for the undecided writers of its rows, with the SQL of [`probe`](crate::postgres::held::probe). The
//! decisions on the way are in [`plan`].

mod plan;
#[cfg(test)]
mod tests;

use std::sync::Arc;

pub(super) use self::plan::Situation;
use self::plan::{Guard, Next, WaitPlace};
use super::{
    Connection, Step,
    batch::Check,
    local::Local,
    pipeline::{Effect, Owner},
    place::READ_ONLY,
    send::{ALL_ROWS, NAME},
};
use crate::{
    Scope,
    postgres::{
        doubt::NONE,
        held::{
            Host, Isolation, Modes, Query, Sql, Undecided,
            probe::RowWait,
            server::{Parsed, Prepared},
        },
        message::{self, frontend::*},
    },
};

const SAVE_PROBE: &str = "SAVEPOINT \"accede probe\"";
pub(super) const ROLL_BACK_PROBE: &str = "ROLLBACK TO \"accede probe\"";
pub(super) const RELEASE_PROBE: &str = "RELEASE \"accede probe\"";

/// A client's statement that is about to be bound.
#[derive(Clone, Copy)]
pub(super) struct Read<'a> {
    pub(super) sql: &'a Sql,
    pub(super) source: Source<'a>,
    /// The end of its Bind message.
    pub(super) parameters: &'a [u8],
    /// It could run beside the held session.
    pub(super) only_reads: bool,
}

/// How the client has sent a statement.
#[derive(Clone, Copy)]
pub(super) enum Source<'a> {
    /// In a Query, or under a name that it has not prepared.
    Text,
    /// As the unnamed prepared statement, or as one whose variants must not stay prepared.
    Unnamed(&'a Arc<Prepared>),
    /// As a named one, which it will probably run again.
    Named(&'a Arc<Prepared>),
}

impl<'a> Source<'a> {
    /// The server fixes a literal such as 'now' when it parses a statement. A probe that stayed
    /// prepared longer than the client's statement could then search other rows.
    pub(super) fn for_probes(self) -> Self {
        match self {
            Self::Named(prepared) if prepared.sql.text.contains(&b'\'') => Self::Unnamed(prepared),
            source => source,
        }
    }

    pub(super) fn prepared(self) -> Option<&'a Arc<Prepared>> {
        match self {
            Self::Text => None,
            Self::Unnamed(prepared) | Self::Named(prepared) => Some(prepared),
        }
    }
}

/// What a probe may do.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Probing {
    /// It can change nothing.
    Reads,
    /// It keeps its row locks.
    Locks,
    /// The same, and the proxy has added NOWAIT to it.
    LocksNowait,
}

impl<H: Host> Connection<'_, H> {
    /// The statement's query, if it may have to wait.
    pub(super) fn waiting_query<'s>(&self, sql: &'s Sql) -> Option<&'s Query> {
        sql.query.as_ref().filter(|_| self.scope.reads_wait())
    }

    pub(super) fn situation(&mut self) -> Situation<'_> {
        Situation {
            held_level: self.servers.held_level(),
            local: &self.local,
            modes: self.modes(),
            server: self.servers.current,
            is_aside: self.batch.is_aside,
            has_portals: !self.statements.portals.is_empty(),
        }
    }

    /// Returns once the transactions that had written the read's rows before it have ended.
    pub(super) async fn await_writers(&mut self, query: &Query, read: Read<'_>) -> Step {
        let began = self.host.now();
        self.enter(read.only_reads).await?;
        if self.servers.is_peer() {
            return Ok(());
        }
        let deadline = self.host.now() + self.options.lock_wait;
        let mut undecided = self.host.undecided(began).await;
        let mut writers = query.writers(&undecided);
        writers.retain(|xid| Some(*xid) != self.scope.xid());
        while !writers.is_empty() {
            self.settle().await?;
            if self.situation().next() == Next::Run {
                break;
            }
            self.enter(read.only_reads).await?;
            let (rows, are_all) = self.locked_rows(query, read, &undecided).await?;
            if !are_all {
                let probed = std::mem::take(&mut self.batch.search.probed);
                self.await_rows(&probed, &[], read.sql).await?;
            }
            if rows.is_empty() {
                break;
            }
            let wait = RowWait {
                rows: &rows,
                writers: &writers,
                limit: deadline.saturating_duration_since(self.host.now()),
                may_extend: self.scope.current == Scope::Local,
            };
            self.wait(&wait).await?;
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
            self.servers.send_own(READ_ONLY);
        }
        Ok(())
    }

    /// Also returns whether the server has accepted a probe for each SELECT that needs one.
    async fn locked_rows(
        &mut self,
        query: &Query,
        read: Read<'_>,
        undecided: &Undecided,
    ) -> Step<(String, bool)> {
        let catalog = self.host.catalog();
        let (mut rows, mut are_all) = (Vec::new(), true);
        'selects: for select in &query.selects {
            for probe in query.probes(select, read.sql, undecided, &catalog) {
                if let Check::Found(found) = self.run_probe(&probe, read, Probing::Reads).await? {
                    rows.extend((!found.is_empty()).then_some(found));
                    continue 'selects;
                }
            }
            are_all &= !select.tables.iter().any(|it| undecided.contains_key(&it.0));
        }
        Ok((rows.join(" "), are_all))
    }

    /// Keeps a probe from affecting the client's other statements. Returns whether it has set a
    /// savepoint.
    pub(super) fn guard_probe(&mut self) -> bool {
        let guard = self.situation().guard();
        if guard == Guard::BlockAndSavepoint {
            self.wrap();
        }
        if guard != Guard::None {
            self.servers.send_command(SAVE_PROBE, Effect::None);
        }
        guard != Guard::None
    }

    /// Runs a probe with a statement's parameters. Unless the result is [`Check::Found`] or
    /// [`Check::Locked`], the server has rejected it.
    pub(super) async fn run_probe(
        &mut self,
        probe: &[u8],
        read: Read<'_>,
        probing: Probing,
    ) -> Step<Check> {
        let was_prepared = self.servers.has_variant(read.source, probe);
        let result = self.try_probe(probe, read, probing).await?;
        // A change to a table can outdate a prepared statement, and a function can deallocate it.
        if was_prepared && !matches!(result, Check::Found(_) | Check::Locked) {
            return self.try_probe(probe, read, probing).await;
        }
        Ok(result)
    }

    async fn try_probe(&mut self, probe: &[u8], read: Read<'_>, probing: Probing) -> Step<Check> {
        let has_savepoint = self.guard_probe();
        self.batch.check = Check::Probe {
            has_nowait: probing == Probing::LocksNowait,
        };
        if probing == Probing::Reads {
            self.servers.send_command(READ_ONLY, Effect::None);
        }
        let name = self
            .servers
            .prepare_variant(read.source, probe, Owner::Probe);
        let values = message::parameter_values(read.parameters).unwrap_or_default();
        self.servers
            .send(CLOSE, &[b"P", NAME, b"\0"], Owner::Probe, Effect::None);
        self.servers.send(
            BIND,
            &[NAME, b"\0", &name, b"\0", values, NONE],
            Owner::Probe,
            Effect::None,
        );
        self.servers.send(
            EXECUTE,
            &[NAME, b"\0", ALL_ROWS],
            Owner::Probe,
            Effect::None,
        );
        self.servers.send(SYNC, &[], Owner::Nobody, Effect::None);
        self.settle().await?;
        let result = std::mem::take(&mut self.batch.check);
        if !matches!(result, Check::Found(_) | Check::Locked) {
            self.servers
                .current()
                .statements
                .insert(name, Parsed::Unknown);
        }
        if has_savepoint {
            if probing == Probing::Reads || !matches!(result, Check::Found(_)) {
                self.servers.send_command(ROLL_BACK_PROBE, Effect::None);
            }
            self.servers.send_command(RELEASE_PROBE, Effect::None);
        }
        Ok(result)
    }

    /// Runs the statement that waits.
    async fn wait(&mut self, wait: &RowWait<'_>) -> Step {
        if self.situation().wait_place() == WaitPlace::Inside || !self.suspend().await? {
            self.send_wait(wait);
            return self.settle().await;
        }
        let mut interlude = Local {
            modes: Modes {
                isolation: Some(Isolation::ReadCommitted),
                is_read_only: Some(false),
            },
            ..Local::default()
        };
        // Row-level security may depend on them.
        interlude.settings.local_values = self.local.settings.local_values.clone();
        let suspended = std::mem::replace(&mut self.local, interlude);
        let mut waited = self.enter(false).await;
        if waited.is_ok() {
            self.send_wait(wait);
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

    fn send_wait(&mut self, wait: &RowWait<'_>) {
        let catalog = self.host.catalog();
        // Ordinary requests must keep working while Accede's functions are being removed.
        let schema = catalog
            .wait_schema
            .as_deref()
            .filter(|_| self.scope.xid().is_some());
        let (statement, values) = wait.statement(schema, self.options);
        if values.is_empty() {
            self.servers.send_own(statement);
        } else {
            self.servers.send_call(&statement, &values);
        }
    }
}
