//! What the leader remembers about the tables of AT, so that an agent can tell which branches a search
//! may have met.
//!
//! The state lists the branches that can still be undone. A search may also have seen one that has been
//! undone since it began, so the latest undos are kept here.
//!
//! It also knows the rows that held sessions have [changed](hidden).
//!
//! An agent need not ask about a *quiet* table for [`QUIET_PROMISE`]. Until then, the response to
//! another agent's registration in that table is held back, and with it the branch's local commit.

mod hidden;

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use accede_core::{BranchId, ProcessId, Resource, State, TableId, Timestamp, Xid};
use accede_proto::{
    v1::{
        AskWriters, BranchEvent, RowSet, TableWritten, Writers, branch_event::Body, writers::Branch,
    },
    waits::QUIET_PROMISE,
};
use parking_lot::Mutex;
use tokio::time::Instant;

pub(crate) use self::hidden::hides_rows;
use self::hidden::{HiddenRows, unknown_table};
use crate::{
    limits::{QUIET_AFTER, UNDOS_REMEMBERED, WATCHED_TABLES, WRITERS_LISTED},
    wire::output::Output,
};

/// The agent that asks.
pub(crate) struct Asker<'a> {
    pub(crate) agent: ProcessId,
    pub(crate) output: &'a Arc<Output<BranchEvent>>,
    pub(crate) resource: &'a Resource,
}

pub(crate) struct WrittenTables(Mutex<Known>);

struct Known {
    /// Nothing is known of the promises that were made before this time.
    since: Instant,
    /// `undos` has all that were reported after this time.
    complete_since: Instant,
    undos: VecDeque<Undo>,
    hidden: HiddenRows,
    watched: HashMap<TableId, Watched>,
}

struct Undo {
    xid: Xid,
    branch: BranchId,
    tables: Vec<TableId>,
    reported: Instant,
}

/// A table that an agent has asked about.
struct Watched {
    name: TableWritten,
    first_asked: Instant,
    /// The latest registration or undo since then.
    written: Option<Instant>,
    promises: HashMap<ProcessId, Promise>,
}

struct Promise {
    until: Instant,
    /// The session that has yet to be told of a write.
    session: Option<Arc<Output<BranchEvent>>>,
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

fn listed(state: &State, at: Timestamp, (xid, branch): (Xid, BranchId)) -> Branch {
    let age_ms = state.transaction(xid).and_then(|transaction| {
        let joined = transaction.branch(branch)?.times().joined?;
        at.since(transaction.began_at()).checked_sub(joined.ms())
    });
    Branch {
        xid: xid.get(),
        branch: branch.0,
        age_ms: age_ms.unwrap_or(0),
        undone_us_ago: None,
    }
}

impl Known {
    fn new(now: Instant) -> Self {
        Self {
            since: now,
            complete_since: now,
            undos: VecDeque::new(),
            hidden: HiddenRows::new(now),
            watched: HashMap::new(),
        }
    }

    /// Returns how long a table has been quiet, if it is, and promises that it stays so.
    fn promise(
        &mut self,
        state: &State,
        asker: &Asker<'_>,
        name: &str,
        now: Instant,
    ) -> Option<Duration> {
        if self.watched.len() >= WATCHED_TABLES {
            (self.since, self.watched) = (now, HashMap::new());
        }
        let id = TableId::new(asker.resource, name.as_bytes());
        let table = self.watched.entry(id).or_insert_with(|| Watched {
            name: TableWritten {
                resource: asker.resource.to_string(),
                table: name.to_owned(),
            },
            first_asked: now,
            written: None,
            promises: HashMap::new(),
        });
        if state
            .writers_of_table(asker.resource, name)
            .next()
            .is_some()
            || self.hidden.has_table(asker.resource, id)
            || table.written.is_some_and(|at| now < at + QUIET_AFTER)
        {
            return None;
        }
        let is_in_use = |promise: &Promise| {
            now < promise.until || promise.session.as_ref().is_some_and(|it| !it.is_closed())
        };
        table.promises.retain(|_, promise| is_in_use(promise));
        let promise = Promise {
            until: now + QUIET_PROMISE,
            session: Some(Arc::clone(asker.output)),
        };
        table.promises.insert(asker.agent, promise);
        Some(now - table.written.unwrap_or(table.first_asked))
    }

    /// Replaces the unknown table with all watched ones.
    fn spell_out(&self, resource: &Resource, tables: Vec<TableId>) -> Vec<TableId> {
        if !tables.contains(&unknown_table(resource)) {
            return tables;
        }
        let own = self
            .watched
            .iter()
            .filter(|(_, it)| *it.name.resource == **resource);
        own.map(|(id, _)| *id).chain(tables).collect()
    }

    fn note_change(&mut self, tables: &[TableId], now: Instant) {
        for id in tables {
            if let Some(table) = self.watched.get_mut(id) {
                table.written = Some(now);
            }
        }
    }
}

impl WrittenTables {
    pub(crate) fn new(now: Instant) -> Self {
        Self(Mutex::new(Known::new(now)))
    }

    /// Forgets everything after a leadership change.
    pub(crate) fn clear(&self, state: &State, now: Instant) {
        let mut known = Known::new(now);
        known.hidden.take_over(state, now);
        *self.0.lock() = known;
    }

    /// Responds to a question. No registration may be answered that `state` does not have.
    pub(crate) fn answer(
        &self,
        state: &State,
        asker: &Asker<'_>,
        question: &AskWriters,
        (now, at): (Instant, Timestamp),
    ) -> Writers {
        let (resource, mut known) = (asker.resource, self.0.lock());
        let tables = question.tables.iter();
        let ids = Vec::from_iter(
            tables
                .clone()
                .map(|it| TableId::new(resource, it.as_bytes())),
        );
        let within = Duration::from_micros(question.undone_within_us);
        let recent = known.undos.iter().rev();
        let undone = recent
            .take_while(|undo| now - undo.reported <= within)
            .filter(|undo| undo.tables.iter().any(|id| ids.contains(id)))
            .map(|undo| Branch {
                undone_us_ago: Some(micros(now - undo.reported)),
                ..listed(state, at, (undo.xid, undo.branch))
            });
        let open = tables.flat_map(|table| state.writers_of_table(resource, table));
        let all = open.map(|branch| listed(state, at, branch)).chain(undone);
        let branches = Vec::from_iter(all.take(WRITERS_LISTED));
        let (hiders, complete_since) = if question.rows.is_empty() {
            (Vec::new(), known.complete_since)
        } else {
            let period = (now.checked_sub(within).unwrap_or(known.since), now);
            let hiders = known
                .hidden
                .hiders((state, resource), &question.rows, period);
            (hiders, known.hidden.complete_since)
        };
        let quiet_us = |name: &String| {
            let quiet = known.promise(state, asker, name, now);
            quiet.map_or(0, |time| micros(time).max(1))
        };
        Writers {
            are_too_many: branches.len() == WRITERS_LISTED,
            branches,
            quiet_us: question.watched.iter().map(quiet_us).collect(),
            remembered_us: micros(now - complete_since),
            hiders,
            must_queue: false,
        }
    }

    /// Notes the rows of a local commit in a held session. Returns their tables, and a time as
    /// [`note_registration`](Self::note_registration) does.
    pub(crate) fn note_hidden(
        &self,
        (state, xid): (&State, Xid),
        asker: &Asker<'_>,
        rows: Vec<RowSet>,
        now: Instant,
    ) -> (Vec<TableId>, Option<Instant>) {
        let Some(transaction) = state.transaction(xid) else {
            return (Vec::new(), None);
        };
        let mut known = self.0.lock();
        let tables = known.hidden.add((transaction, asker.resource), rows, now);
        let tables = known.spell_out(asker.resource, tables);
        drop(known);
        let until = self.note_registration(asker.agent, &tables, now);
        (tables, until)
    }

    pub(crate) fn has_hidden_rows(&self, xid: Xid) -> bool {
        self.0.lock().hidden.has_transaction(xid)
    }

    /// Follows a step of a transaction after which it may no longer hide rows.
    pub(crate) fn settle_hidden(&self, state: &State, xid: Xid, now: Instant) {
        let mut known = self.0.lock();
        for (resource, tables) in known.hidden.settle(state, xid, now) {
            let tables = known.spell_out(&resource, tables);
            known.note_change(&tables, now);
        }
    }

    /// Whether one of the latest undos was this transaction's.
    pub(crate) fn was_undone(&self, xid: Xid) -> bool {
        self.0.lock().undos.iter().rev().any(|undo| undo.xid == xid)
    }

    /// Notes that a branch has got its row locks. Returns the time until which its agent must not learn
    /// of that, if it lies ahead.
    pub(crate) fn note_registration(
        &self,
        agent: ProcessId,
        tables: &[TableId],
        now: Instant,
    ) -> Option<Instant> {
        tables.first()?;
        let mut known = self.0.lock();
        let mut until = known.since + QUIET_PROMISE;
        for id in tables {
            let Some(table) = known.watched.get_mut(id) else {
                continue;
            };
            table.written = Some(now);
            // The branch's own agent notes the write itself.
            for (_, promise) in table.promises.iter_mut().filter(|(to, _)| **to != agent) {
                until = until.max(promise.until);
                if let Some(session) = promise.session.take() {
                    let body = Some(Body::TableWritten(table.name.clone()));
                    session.push(BranchEvent { tag: 0, body });
                }
            }
        }
        (now < until).then_some(until)
    }

    /// Precedes the command with which a branch finishes, and releases its row locks.
    pub(crate) fn note_finished(
        &self,
        state: &State,
        (xid, branch): (Xid, BranchId),
        now: Instant,
    ) {
        // After a commit, a branch has no row locks left.
        let finished = state.transaction(xid).and_then(|it| it.branch(branch));
        let tables = Vec::from_iter(finished.into_iter().flat_map(|it| it.tables()));
        if tables.is_empty() {
            return;
        }
        let mut known = self.0.lock();
        known.note_change(&tables, now);
        if known.undos.len() >= UNDOS_REMEMBERED
            && let Some(oldest) = known.undos.pop_front()
        {
            known.complete_since = oldest.reported;
        }
        let latest = known.undos.back().map(|undo| undo.reported);
        known.undos.push_back(Undo {
            xid,
            branch,
            tables,
            // The sessions read the clock before they take the lock.
            reported: latest.map_or(now, |latest| latest.max(now)),
        });
    }
}
