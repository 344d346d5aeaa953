//! Who blocks whom in the databases, as proxies with held sessions report it, and the deadlocks
//! that no single database can see. Waits for the services' connection pools, for [`turns`] at
//! rows and of [`searches`] are kept here too.
//!
//! Reports live only in the leader's memory and expire. A victim is rolled back with the same
//! command as a branch that has failed, so the log and the state machine know nothing of this.

mod graph;
mod listing;
mod pools;
mod report;
mod searches;
#[cfg(test)]
mod tests;
mod turns;

use std::{
    cmp::Reverse,
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use accede_core::{
    Blocked, BranchId, Command, LockKey, ProcessId, Resource, RollBack, RollBackReason, State,
    TableId, Timestamp, Transaction, Xid, turn_queues,
};
use accede_proto::{
    retryable,
    v1::{AwaitedWriters, LockWaitsSeen, PoolAdvice, PoolReport, TurnEvent, Victim, Victims},
};
use parking_lot::Mutex;

use self::{
    graph::Graph,
    pools::Pools,
    report::Report,
    searches::Searches,
    turns::{Turns, View},
};
pub(crate) use self::{
    listing::{KINDS, Totals, WaitCounts},
    searches::{Place, Search, SearchId, Stage},
};
use crate::{
    limits::{DATABASE_WAITS_KEPT_MS, DEADLOCK_REPORT_AGE_MS},
    victims::DeadlockVictims,
    wire::output::Output,
};

/// The agents' latest reports.
#[derive(Default)]
pub(crate) struct LockWaits {
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    reports: HashMap<(Resource, ProcessId), Report>,
    /// The transactions that were chosen as victims, and when. Their rollback may not have been
    /// applied yet.
    victims: HashMap<Xid, Timestamp>,
    pools: Pools,
    turns: Turns,
    searches: Searches,
    /// The open transactions that have met a duplicate key in a hidden row.
    duplicates: HashSet<Xid>,
}

impl LockWaits {
    /// Records a report. Returns the commands that end the deadlocks that it proves, and its
    /// waiters that have already been rolled back as victims.
    pub(crate) fn note(
        &self,
        state: &State,
        now: Timestamp,
        source: (Resource, ProcessId),
        seen: LockWaitsSeen,
    ) -> (Vec<Command>, Victims) {
        let mut table = self.table.lock();
        let Table {
            reports, victims, ..
        } = &mut *table;
        reports.retain(|_, report| now.since(report.arrived) <= DATABASE_WAITS_KEPT_MS);
        victims.retain(|_, chosen| now.since(*chosen) <= DEADLOCK_REPORT_AGE_MS);
        let report = Report::new(Arc::clone(&source.0), seen, now, reports.get(&source));
        let waiters: Vec<Xid> = report.waiting_transactions().collect();
        reports.insert(source, report);
        if waiters.is_empty() {
            return Default::default();
        }
        let latest = latest(reports, now, DEADLOCK_REPORT_AGE_MS);
        let mut graph = Graph::new(state, &latest, victims.keys().copied());
        let mut commands = Vec::new();
        while let Some(doom) = graph.take_victim(&waiters) {
            victims.insert(doom.xid, now);
            commands.push(Command::DoomBranch(doom));
        }
        // What looks like a plain session may be an AT branch that keeps its local locks while it
        // waits here for this very transaction.
        let may_be_mutual = |xid: &&Xid| state.holds_up(**xid) && graph.waits_for_plain(**xid);
        let blocked = waiters.iter().filter(may_be_mutual);
        commands.extend(blocked.map(|xid| Command::Blocked(Blocked { xid: *xid })));
        let victim = |xid: &Xid| {
            Some(Victim {
                xid: xid.get(),
                cycle: deadlock_of(state.transaction(*xid)?)?.to_owned(),
            })
        };
        let victims = waiters.iter().filter_map(victim).collect();
        (commands, Victims { victims })
    }

    /// Records who waits for a connection pool, and says whom it should admit.
    pub(crate) fn advise(&self, state: &State, now: Timestamp, report: PoolReport) -> PoolAdvice {
        let Table {
            reports,
            pools,
            turns,
            searches,
            ..
        } = &mut *self.table.lock();
        let databases = latest(reports, now, DATABASE_WAITS_KEPT_MS);
        pools.advise((state, &databases, turns, searches), report, now)
    }

    /// Records that an AT or XA branch waits in its database, for an unknown blocker.
    pub(crate) fn note_blocked(&self, state: &State, now: Timestamp, xid: Xid) {
        if state.transaction(xid).is_some() {
            let mut table = self.table.lock();
            table.pools.note_blocked(xid, now);
            table.turns.note_blocked(xid, None, now);
            table.searches.note_blocked(xid);
        }
    }

    /// Forgets everything after a leadership change.
    pub(crate) fn clear(&self) {
        *self.table.lock() = Table::default();
    }
}

/// The turns at rows.
impl LockWaits {
    fn with_turns<T>(&self, state: &State, with: impl FnOnce(&mut Turns, &View<'_>) -> T) -> T {
        let databases = &[];
        with(&mut self.table.lock().turns, &View { state, databases })
    }

    pub(crate) fn open_turns(
        &self,
        session: u64,
        resources: Vec<Resource>,
        output: Arc<Output<TurnEvent>>,
    ) {
        self.table.lock().turns.open(session, resources, output);
    }

    pub(crate) fn close_turns(&self, state: &State, now: Timestamp, session: u64) {
        self.with_turns(state, |turns, view| turns.close(session, view, now));
    }

    /// Returns whether the caller must start to call [`review_turns`](Self::review_turns).
    pub(crate) fn take_turn(
        &self,
        state: &State,
        now: Timestamp,
        request: turn_queues::Request,
    ) -> bool {
        self.with_turns(state, |turns, view| turns.take(request, view, now))
    }

    pub(crate) fn give_back_turn(&self, state: &State, now: Timestamp, ticket: turn_queues::Id) {
        self.with_turns(state, |turns, view| turns.give_back(ticket, view, now));
    }

    /// Ends the turns of a transaction that is decided to commit, has ended or is stuck, and wakes the
    /// searches that wait for it.
    pub(crate) fn end_turns(&self, state: &State, now: Timestamp, xid: Xid, is_rolled_back: bool) {
        self.with_turns(state, |turns, view| {
            turns.end((xid, is_rolled_back), view, now)
        });
        let mut table = self.table.lock();
        table.searches.wake(xid);
        table.duplicates.remove(&xid);
    }

    /// Notes which sessions of its database block a transaction.
    pub(crate) fn note_blockers(&self, now: Timestamp, xid: Xid, sessions: Vec<i64>) {
        self.table
            .lock()
            .turns
            .note_blocked(xid, Some(sessions), now);
    }

    /// Ends the waits that are in trouble. Returns whether any waiters are left.
    pub(crate) fn review_turns(
        &self,
        state: &State,
        victims: &DeadlockVictims,
        now: Timestamp,
    ) -> bool {
        let Table { reports, turns, .. } = &mut *self.table.lock();
        let databases = &latest(reports, now, DEADLOCK_REPORT_AGE_MS);
        turns.review(&View { state, databases }, victims, now)
    }

    /// Whether others wait for a turn of this transaction.
    pub(crate) fn is_awaited(&self, xid: Xid) -> bool {
        self.table.lock().turns.is_awaited(xid)
    }

    /// Notes that a write outside any global transaction checks these row locks.
    pub(crate) fn note_ordinary(&self, now: Timestamp, resource: &Resource, keys: &[LockKey]) {
        self.table.lock().turns.note_ordinary(resource, keys, now);
    }
}

/// The searches that wait for undecided rows.
impl LockWaits {
    pub(crate) fn begin_search(&self, id: SearchId, search: Search) {
        self.table.lock().searches.begin(id, search);
    }

    pub(crate) fn wake_searches(&self, writer: Xid) {
        self.table.lock().searches.wake(writer);
    }

    pub(crate) fn note_duplicate(&self, state: &State, xid: Xid) {
        if state
            .transaction(xid)
            .is_some_and(|it| it.decision().is_none())
        {
            self.table.lock().duplicates.insert(xid);
        }
    }

    /// The command for an application's request, which says so if another attempt may do better.
    pub(crate) fn roll_back(&self, mut request: RollBack) -> Command {
        if self.table.lock().duplicates.contains(&request.xid) {
            request.detail.insert_str(0, retryable::HIDDEN_DUPLICATE);
        }
        Command::RollBack(request)
    }

    /// Follows a local commit in a held session.
    pub(crate) fn note_hidden(&self, xid: Xid, tables: &[TableId], now: Timestamp) {
        self.table.lock().searches.note_written(xid, tables, now);
    }

    pub(crate) fn must_queue(&self, xid: u64, search: (&Resource, u64), now: Timestamp) -> bool {
        xid != 0 && (self.table.lock().searches).must_queue(xid, &(search.0.clone(), search.1), now)
    }

    /// Follows the report of a branch's local commit.
    pub(crate) fn note_done(&self, state: &State, (xid, branch): (Xid, BranchId), now: Timestamp) {
        let searches = &mut self.table.lock().searches;
        if searches.has_head_start(xid)
            && let Some(branch) = state.transaction(xid).and_then(|it| it.branch(branch))
        {
            searches.note_written(xid, &Vec::from_iter(branch.tables()), now);
        }
    }

    /// Ends a search's wait and returns its outcome, or else returns when to review it again. A wait that a
    /// leadership change has ended never has an outcome.
    pub(crate) fn review_search(
        &self,
        (state, now): (&State, Timestamp),
        id: SearchId,
        was_undone: impl Fn(Xid) -> bool,
        stage: Stage,
    ) -> Result<AwaitedWriters, Duration> {
        let Table {
            reports,
            turns,
            searches,
            pools,
            ..
        } = &mut *self.table.lock();
        let databases = &latest(reports, now, DEADLOCK_REPORT_AGE_MS);
        searches.review(
            id,
            (&View { state, databases }, turns, pools),
            was_undone,
            (stage, now),
        )
    }
}

/// The most recent report about each database, sorted by name. All of its proxies see the same
/// waits. One whose own statement waits reports more often, so it also proves the most.
fn latest(
    reports: &HashMap<(Resource, ProcessId), Report>,
    now: Timestamp,
    max_age_ms: u64,
) -> Vec<&Report> {
    let fresh = |report: &&Report| now.since(report.arrived) <= max_age_ms;
    let mut all: Vec<&Report> = reports.values().filter(fresh).collect();
    all.sort_by_key(|&report| {
        let recency = (report.read_after, report.arrived);
        (&report.resource, Reverse(recency))
    });
    all.dedup_by_key(|report| Arc::clone(&report.resource));
    all
}

/// The text that an agent or the deadlock detection gave for a rollback.
fn said(reason: &RollBackReason) -> Option<&str> {
    match reason {
        // A branch that was prepared just before it was doomed gets the second reason.
        RollBackReason::BranchFailed(_, said) | RollBackReason::LocalCommitUnknown(_, said) => {
            Some(said)
        }
        _ => None,
    }
}

/// Whether a transaction that was rolled back for this reason may succeed if it is run again.
pub(crate) fn is_retryable(reason: &RollBackReason) -> bool {
    match reason {
        RollBackReason::Requested(said) => {
            said == retryable::NEW_LEADER || said.starts_with(retryable::HIDDEN_DUPLICATE)
        }
        reason => said(reason).is_some_and(retryable::is_marked),
    }
}

/// The cycle, if the transaction was rolled back as the victim of a deadlock.
pub(crate) fn deadlock_of(transaction: &Transaction) -> Option<&str> {
    retryable::cycle(said(transaction.reason()?)?)
}
