//! Follows the statements of a client's local transaction: takes their turns at rows, and remembers what
//! they have read.

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use accede_proto::{
    Xid,
    rows::{Changes, Footprint},
};
use parking_lot::Mutex;
use sqlx::Postgres;

use super::{
    Local, Mode, Proxied,
    collisions::fingerprint,
    inquiries::{Inquiries, relayed},
};
use crate::{
    at::{
        access::{Access, Locking, Migration, Names, Syntax},
        lock_key::hash,
        named::keys::Keys,
        postgres::timeouts::{Timeouts, is_local_setting},
        table::Table,
    },
    clock,
    context::Kind,
    engine::{
        reads::{
            Basis, Snapshot,
            sources::{Locks, Source, Sources},
        },
        searches::{Inquiry, Plan, Relayed, Searcher},
        transaction::turns::{LocalTurns, Savepoint, Upcoming},
        xa::Ending,
    },
    error::Error,
    limits,
    postgres::{Branch, migration::Migrating},
};

/// A statement that a client is about to run.
#[derive(Clone, Copy, Debug)]
pub struct Sent<'a> {
    /// `None` outside a global transaction.
    pub xid: Option<Xid>,
    /// `None` if the proxy does not have all of the text.
    pub sql: Option<&'a str>,
    /// The formats and values of its parameters, as Bind lists them; `None` for a simple query.
    pub values: Option<&'a [u8]>,
    /// The types of its parameters, as Parse lists them.
    pub types: &'a [u8],
    /// It may search tables that have undecided rows.
    pub may_search: bool,
    /// Its first word shows that it writes.
    pub is_write: bool,
    /// The proxy could send it again before the client gets any of its result.
    pub may_repeat: bool,
}

/// A [`Sent`] that waits for the catalog.
#[derive(Debug)]
struct Deferred {
    sql: Option<String>,
    values: Option<Vec<u8>>,
    types: Vec<u8>,
    may_search: bool,
    may_repeat: bool,
}

/// When a statement may go to the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// At once.
    Now,
    /// At once, but after a new snapshot, because a table that it names has been undone since the last.
    AfterSnapshot,
    /// After [`Tracker::wait`], and a new snapshot.
    AfterWait,
}

/// The record of one connection's open transaction.
#[derive(Debug, Default)]
pub struct Tracker {
    open: Mutex<Open>,
    /// Those of the session.
    timeouts: Mutex<Timeouts>,
    pub(super) inquiries: Mutex<Inquiries>,
}

#[derive(Debug, Default)]
pub(super) struct Open {
    xid: Option<Xid>,
    turns: LocalTurns,
    backend: Option<i64>,
    session_timeouts: Timeouts,
    /// Only its sources and snapshots are used. `renewed` is `None` while a snapshot is under way.
    basis: Basis,
    /// When the latest snapshot arrived.
    renewed_at: Option<Instant>,
    locked: Vec<Locked>,
    /// A snapshot from just before the commit, if there are `locked` reads.
    pub(super) before_commit: Option<Snapshot>,
    /// The fingerprint and the table of the first ordinary write that does not name its rows.
    pub(super) unnamed: Option<(u64, String)>,
    deferred: Option<Deferred>,
    /// A migration that has yet to wait.
    due: Option<Migration>,
    pub(super) migrating: Option<Migrating>,
    /// The rows that its statements may have changed, in XA mode.
    pub(super) hidden: Changes,
}

/// A statement that has returned rows which it locked.
#[derive(Debug)]
struct Locked {
    source: Source,
    /// The keys of those that the transaction has not written. A value is decided once the branch has
    /// committed a write to its row.
    unwritten: Keys,
}

/// A transaction's turns while a statement waits, which return to their tracker even if it is canceled.
struct Waiting<'a>(&'a Tracker, LocalTurns);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.1.stop_waiting();
        self.0.open.lock().turns = std::mem::take(&mut self.1);
    }
}

impl Tracker {
    /// Starts with the parameters of the client's startup message, and the role that it names.
    #[must_use]
    pub fn new(startup: &[u8], role: &str) -> Self {
        let tracker = Self::default();
        tracker.inquiries.lock().role = role.into();
        tracker
            .timeouts
            .lock()
            .note(&String::from_utf8_lossy(startup));
        tracker
    }

    /// Notes a statement that may set a timeout.
    pub fn note_setting(&self, sql: &str) {
        let Some(is_local) = is_local_setting(sql) else {
            return;
        };
        self.open.lock().turns.timeouts.note(sql);
        if !is_local {
            self.timeouts.lock().note(sql);
        }
    }

    /// Notes that the last statement has inserted no row.
    pub fn note_nothing_inserted(&self) {
        self.open.lock().turns.note_no_rows();
    }

    /// Precedes each statement that may read or write rows.
    pub fn before(&self, proxied: &Proxied, sent: Sent<'_>) -> Start {
        if proxied.mode == Mode::Xa {
            return self.before_in_xa(proxied, sent);
        }
        let access = proxied.access(sent);
        let mut open = self.open.lock();
        if std::mem::replace(&mut open.xid, sent.xid) != sent.xid {
            open.basis.shared_sources = 0;
        }
        open.session_timeouts = *self.timeouts.lock();
        // Other statements are not even read again.
        let may_be_ddl = sent.xid.is_none() && access.reads.is_everything();
        let sql = sent.sql.filter(|_| may_be_ddl);
        open.due = sql.and_then(|sql| Migration::of(sql, Syntax::Postgres));
        let name = access.table.as_ref();
        let name = name.filter(|_| proxied.pool.wants_keys(sent.xid, &access));
        let mut inquiries = self.inquiries.lock();
        inquiries.forget_upcoming();
        let role = Arc::clone(&inquiries.role);
        let text = sent.search_text(proxied, &role);
        let table = name.map_or(Some(None), |name| proxied.tables.get(name));
        let plan = text.map_or(Some(None), |text| {
            proxied.pool.known_search_plan(text).map(Some)
        });
        // Only a wait can refuse a statement.
        let plan = plan.filter(|plan| {
            proxied
                .refuse_lasting_effects(sent.xid, plan.as_deref())
                .is_ok()
        });
        let (Some(table), Some(plan)) = (table, plan) else {
            open.deferred = Some(Deferred {
                sql: sent.sql.map(str::to_owned),
                values: sent.values.map(<[u8]>::to_vec),
                types: sent.types.to_vec(),
                may_search: sent.may_search,
                may_repeat: sent.may_repeat,
            });
            return Start::AfterWait;
        };
        match open.note(
            proxied,
            (sent, &access),
            table.as_deref(),
            (&mut inquiries, plan),
        ) {
            start if start == Start::AfterWait || inquiries.must_wait_in_advance() => {
                Start::AfterWait
            }
            start => {
                inquiries.begin_run();
                start
            }
        }
    }

    /// Waits until the last statement may run. Dropping the future ends only that wait.
    ///
    /// # Errors
    /// If its global transaction has ended, or is the victim of a deadlock.
    pub async fn wait(&self, proxied: &Proxied) -> Result<(), Error> {
        if proxied.mode == Mode::Xa {
            return self.wait_in_xa(proxied).await;
        }
        let (xid, deferred, due) = {
            let mut open = self.open.lock();
            (open.xid, open.deferred.take(), open.due.take())
        };
        if let Some(migration) = due {
            let (pool, kind) = (&proxied.pool, Kind::Checked(None));
            let mut branch = Branch::new(kind, pool, Ending::Recorded).expect("it is not plain");
            branch.turns.timeouts.inherit(*self.timeouts.lock());
            let (earlier, backend) = {
                let open = self.open.lock();
                (
                    open.migrating.clone(),
                    open.backend.and_then(|pid| pid.try_into().ok()),
                )
            };
            let migrating = pool
                .before_migration(&branch, &migration, earlier, backend)
                .await?;
            self.open.lock().migrating = Some(migrating);
        }
        if let Some(deferred) = &deferred {
            let sent = Sent {
                xid,
                sql: deferred.sql.as_deref(),
                values: deferred.values.as_deref(),
                types: &deferred.types,
                may_search: deferred.may_search,
                is_write: false,
                may_repeat: deferred.may_repeat,
            };
            let (access, role) = (
                proxied.access(sent),
                Arc::clone(&self.inquiries.lock().role),
            );
            let table = match access
                .table
                .as_ref()
                .filter(|_| proxied.pool.wants_keys(xid, &access))
            {
                Some(name) => proxied.look_up(name).await,
                None => None,
            };
            let plan = match sent.search_text(proxied, &role) {
                Some(text) => Some(proxied.pool.search_plan(text).await),
                None => None,
            };
            proxied.refuse_lasting_effects(xid, plan.as_deref())?;
            let mut open = self.open.lock();
            open.note(
                proxied,
                (sent, &access),
                table.as_deref(),
                (&mut self.inquiries.lock(), plan),
            );
        }
        let turns = std::mem::take(&mut self.open.lock().turns);
        Waiting(self, turns).1.wait().await?;
        self.wait_in_advance().await
    }

    /// Shortens a wait to the client's own timeouts.
    pub(super) fn cap(&self, limit: Duration) -> Duration {
        let limit = self.timeouts.lock().cap(limit);
        self.open.lock().turns.timeouts.cap(limit)
    }

    pub(super) fn note_changes(&self, searcher: &Searcher, footprint: Footprint) {
        if searcher.kind.xid().is_some() {
            self.open.lock().hidden.extend(footprint.changed);
        }
    }

    pub(super) fn note_undecided(&self, inquiry: &Inquiry<Postgres>) {
        inquiry.note_undecided(&mut self.open.lock().basis);
    }

    /// Whether the transaction has run a migration that its commit must check.
    pub fn is_migrating(&self) -> bool {
        let open = self.open.lock();
        open.migrating.as_ref().is_some_and(Migrating::needs_check)
    }

    /// Notes the id of the server's process.
    pub fn note_backend(&self, backend: i64) {
        self.open.lock().backend = Some(backend);
    }

    /// Notes a savepoint command that has succeeded.
    pub fn note_savepoint(&self, command: Savepoint) {
        self.open.lock().turns.note_savepoint(command);
    }

    /// Notes the snapshot that a join has returned. It precedes the statements that lack one.
    pub fn note_snapshot(&self, snapshot: &str) {
        let Open {
            basis,
            locked,
            renewed_at,
            ..
        } = &mut *self.open.lock();
        (basis.renewed, *renewed_at) = (Snapshot::parse(snapshot), Some(clock::now()));
        let locked = locked.iter_mut().map(|it| &mut it.source);
        for source in basis.sources.0.iter_mut().chain(locked) {
            source.snapshot = source.snapshot.take().or_else(|| basis.renewed.clone());
        }
    }

    /// Notes that the client has read under `xid`, so that a later write fails if it may build on a row
    /// that was undone after `snapshot`, which the first join returned.
    pub fn note_read(&self, proxied: &Proxied, xid: Xid, snapshot: &str) {
        if let Some(snapshot) = Snapshot::parse(snapshot) {
            let reads = proxied.pool.first_reads();
            reads.note(xid, snapshot);
            reads.share(Some(xid), &mut self.open.lock().basis);
        }
    }

    /// Notes a rollback to a savepoint, which may release locks and discard writes.
    pub fn note_unlocked(&self) {
        self.open.lock().unlock(None);
    }

    /// Follows the end of a transaction that [`Local::track`] has not taken over.
    pub fn end(&self, proxied: &Proxied) {
        std::mem::take(&mut *self.open.lock()).end(proxied, None);
        self.inquiries.lock().end_transaction();
    }
}

impl Open {
    fn note(
        &mut self,
        proxied: &Proxied,
        (sent, access): (Sent<'_>, &Access),
        table: Option<&Table>,
        (inquiries, plan): (&mut Inquiries, Option<Arc<Plan>>),
    ) -> Start {
        let (pool, sql) = (&proxied.pool, sent.sql.unwrap_or_default());
        let parameters = || {
            let all = sent
                .values
                .and_then(|bind| relayed(&[], bind))
                .unwrap_or_default();
            all.iter().map(Relayed::parameter).collect()
        };
        let keys = table.and_then(|table| access.keys(sql, table, parameters));
        let mut expected = None;
        if let (None, None, None, Locking::Write, Some(table)) = (
            sent.xid,
            &keys,
            &self.unnamed,
            access.locking,
            &access.table,
        ) {
            let statement = fingerprint(sent);
            self.unnamed = Some((statement, table.name.to_lowercase()));
            expected = proxied.collisions.rows_of(statement);
        }
        let upcoming = Upcoming {
            xid: sent.xid,
            access,
            keys: keys.as_ref().or(expected.as_ref()),
            has_child: false,
            wait_limit: (self.session_timeouts)
                .cap(pool.lock_wait().saturating_sub(limits::LOCK_WAIT_MARGIN)),
            backend: self.backend,
        };
        let undo = pool.last_undo(access).zip(self.renewed_at);
        let start = match self.turns.request(pool, &upcoming) {
            true => Start::AfterWait,
            false if self.due.is_some() => Start::AfterWait,
            false if undo.is_some_and(|(undone, renewed)| undone >= renewed) => {
                Start::AfterSnapshot
            }
            false => Start::Now,
        };
        if expected.is_some() {
            self.turns.note_unknown_rows(access);
        }
        if start != Start::Now {
            let has_read = sent.xid.and_then(|xid| pool.first_reads().first(xid));
            self.basis.spans_wait |= self.renewed_at.is_some() || has_read.is_some();
            self.basis.renewed = None;
        }

        let limit = pool.lock_wait().saturating_sub(limits::LOCK_WAIT_MARGIN);
        let limit = self.turns.timeouts.cap(self.session_timeouts.cap(limit));
        let is_guarded = plan.is_some_and(|plan| inquiries.prepare(proxied, sent, plan, limit));
        self.note_reads(access, keys, is_guarded);
        start
    }

    fn note_reads(&mut self, access: &Access, keys: Option<Keys>, is_guarded: bool) {
        if let Some(keys) = keys
            .as_ref()
            .filter(|_| access.is_simple && access.locking == Locking::Write)
        {
            for locked in &mut self.locked {
                locked.unwritten.rows.retain(|key| !keys.rows.contains(key));
            }
        }
        // A guarded search sees no undecided value, or else notes that itself.
        if is_guarded && !access.has_returning {
            return;
        }
        let unwritten = match access.locking {
            _ if !access.is_simple || self.locked.len() >= limits::MAX_SOURCES => None,
            Locking::Read => keys,
            _ => access.has_returning.then(Keys::default),
        };
        let source = |names, locks| Source {
            names,
            snapshot: self.basis.renewed.clone(),
            locks,
        };
        let own_table = || Names::of(access.table.iter().map(|it| it.name.as_str().into()));
        let names = match &unwritten {
            Some(_) if access.locking == Locking::Read => &access.calls,
            _ => &access.reads,
        };
        if !is_guarded {
            self.basis.sources.add(source(names.clone(), Locks::None));
        }
        match unwritten {
            Some(unwritten) => {
                let is_known = |known: &Locked| known.source.names == own_table();
                if !unwritten.rows.is_empty() || !self.locked.iter().any(is_known) {
                    let source = source(own_table(), Locks::Held);
                    self.locked.push(Locked { source, unwritten });
                }
            }
            None if access.has_returning => {
                self.basis.sources.add(source(own_table(), Locks::None))
            }
            None => {}
        }
    }

    /// Follows the release of the locks. `committed` has the keys of the changed rows, if the transaction
    /// has committed.
    fn unlock(&mut self, committed: Option<&BTreeSet<Vec<u8>>>) {
        for Locked {
            mut source,
            unwritten,
        } in self.locked.drain(..)
        {
            if committed.is_some_and(|it| unwritten.rows.iter().all(|key| it.contains(key))) {
                continue;
            }
            let are_primary = unwritten.are_exact && unwritten.index.is_empty();
            let keys = are_primary.then(|| unwritten.rows.iter().map(|key| hash(key)).collect());
            let until = self.before_commit.clone().filter(|_| committed.is_some());
            source.locks = until.map_or(Locks::None, |until| Locks::HeldUntil(until, keys));
            self.basis.sources.add(source);
        }
    }

    fn end(mut self, proxied: &Proxied, committed: Option<&BTreeSet<Vec<u8>>>) {
        self.unlock(committed);
        proxied.pool.first_reads().share(self.xid, &mut self.basis);
    }

    /// Whether it has locked and read a row without writing it.
    pub(super) fn has_locked_reads(&self) -> bool {
        self.locked.iter().any(|it| !it.unwritten.rows.is_empty())
    }
}

impl Proxied {
    fn access(&self, sent: Sent<'_>) -> Arc<Access> {
        match sent.sql {
            Some(sql) => self.pool.access(sql, sent.values.is_some()),
            None => Arc::new(Access::unknown(Syntax::Postgres)),
        }
    }
}

impl Local<'_> {
    /// Takes over the record of a transaction that is about to commit. Call [`end`](Self::end) afterward.
    pub fn track(&mut self, tracker: &Tracker) {
        self.open = std::mem::take(&mut *tracker.open.lock());
        let (open, branch) = (&mut self.open, &mut self.branch);
        let locked = open.locked.iter().map(|it| &it.source);
        let sources = open.basis.sources.0.iter().chain(locked);
        branch.basis.sources = Sources(sources.cloned().collect());
        branch.basis.spans_wait = open.basis.spans_wait;
        branch.turns = std::mem::take(&mut open.turns);
        branch.turns.timeouts.inherit(*tracker.timeouts.lock());
    }

    /// Follows the commit, or its failure.
    pub fn end(&mut self, has_committed: bool) {
        let committed = has_committed.then_some(&self.changed_keys);
        std::mem::take(&mut self.open).end(self.proxied, committed);
    }
}
