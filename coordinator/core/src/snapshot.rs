//! Encodes and decodes the whole state.
//!
//! A snapshot is a version byte followed by the records that cannot be derived. Row lock holders,
//! queues, timers and counts are rebuilt from them.

mod records;
mod services;
mod subscriptions;
mod timeline;
mod transaction;

use alloc::vec::Vec;

pub(crate) use self::transaction::{transaction_from_bytes, transaction_to_bytes};
use self::{
    records::{
        get_parked, get_ticket, get_worker_record, put_parked, put_ticket, put_worker_record,
    },
    subscriptions::{get_subscriptions, put_subscriptions},
    transaction::{TYPICAL_BYTES, Timeline},
};
#[cfg(feature = "planted-bugs")]
use crate::planted::{self, Bug};
use crate::{
    codec::{DecodeError, Reader, Writer, get_worker, get_xid, put_xid},
    deadline::Timer,
    id::{Epoch, Resource, Timestamp, WallTime},
    mode::Mode,
    place::Place,
    retention::{Retention, get_retention, put_retention},
    state::State,
    status::Status,
    transaction::Transaction,
    transactions::Walk,
};

/// The snapshot version that is written. The `WITH_*` constants below say what each version added.
///
/// `WITH_PRE_COMMIT` refers to 3PC's pre-commit phase, and `WITH_SERVICES` to named locks,
/// idempotency keys and sequences. Version 7 also added traces. Version 11 also added the outages
/// of subscriptions, version 12 the wall time, and version 14 the mark of a rewound log.
const SNAPSHOT_VERSION: u8 = 15;
/// Each `WITH_*` constant is the first snapshot version that contains the feature.
const WITH_RETENTION: u8 = 2;
const WITH_ROW_LOCK_MODES: u8 = 2;
const WITH_ACTIONS: u8 = 3;
const WITH_PAYLOADS: u8 = 3;
const WITH_PRE_COMMIT: u8 = 4;
const WITH_SAGAS: u8 = 4;
const WITH_MESSAGES: u8 = 5;
const WITH_URLS: u8 = 6;
const WITH_TIMELINES: u8 = 7;
const WITH_KEYS: u8 = 8;
const WITH_SERVICES: u8 = 9;
const WITH_LEVEL: u8 = 10;
const WITH_APPLICATIONS: u8 = 10;
const WITH_DELIVERY_SETTINGS: u8 = 11;
const WITH_RELAYS: u8 = 11;
const WITH_BRANCH_LIMIT: u8 = 11;
const WITH_SKIPPED_XIDS: u8 = 12;
const WITH_HELD: u8 = 13;
const WITH_PLACES: u8 = 14;
const WITH_CLIENTS: u8 = 14;
const WITH_PROOFS: u8 = 15;
/// The oldest version that can still be read.
const FIRST_VERSION: u8 = 1;

impl State {
    /// Encodes the state. Equal states produce equal bytes, so snapshots can also be used to
    /// compare replicas.
    #[must_use]
    pub fn to_snapshot(&self) -> Vec<u8> {
        self.to_bytes(Timeline::With)
    }

    /// Returns a snapshot without the timelines, which affect no decision. State-space searches use
    /// it to recognize equivalent states. It cannot be decoded.
    #[must_use]
    pub fn fingerprint(&self) -> Vec<u8> {
        self.to_bytes(Timeline::Without)
    }

    fn to_bytes(&self, timeline: Timeline) -> Vec<u8> {
        let mut w = Writer::with_capacity(1024 + self.transactions.len() * TYPICAL_BYTES);
        w.u8(SNAPSHOT_VERSION);
        w.varint(self.now.0);
        w.varint(self.epoch.0);
        w.varint(self.grace_until.0);
        put_retention(&mut w, self.retention);
        w.varint(self.level.into());
        w.option(self.max_branches, |w, max_count| w.varint(max_count.into()));
        w.option(self.last_wall, |w, wall| w.varint(wall.0));
        w.varint(self.floor_ms);
        w.varint(self.retired_workers.into());
        w.list(&self.workers, |w, (id, worker)| {
            w.varint(id.0.into());
            put_worker_record(w, worker);
        });
        w.list(&self.databases, |w, (name, database)| {
            w.str(name);
            w.raw(database);
        });
        w.list(&self.actions, |w, action| w.str(action));
        put_subscriptions(&mut w, &self.subscriptions);
        w.list(&self.relayed, |w, database| w.str(database));
        w.list(&self.places, |w, (database, place)| {
            w.raw(database);
            place.put(w);
        });
        w.bool(self.is_rewound);
        w.option(self.proof_key, |w, key| w.raw(&key));
        services::put_counters(&mut w, self);
        w.varint(self.transactions.len() as u64);
        for xid in self.transactions.xids(&Status::ALL, Walk::Up(None)) {
            if let Some(packed) = self.transactions.packed(xid)
                && timeline == Timeline::With
            {
                w.raw(&packed.bytes());
            } else if let Some(known) = self.transactions.get(xid) {
                transaction::put(&mut w, known, timeline);
            }
        }
        w.varint(self.locks.next_ticket());
        let tickets: Vec<_> = self.locks.tickets().collect();
        w.list(tickets, |w, (id, ticket)| put_ticket(w, id, ticket));
        w.list(&self.parked, |w, (xid, parked)| {
            put_xid(w, *xid);
            put_parked(w, parked);
        });
        w.into_bytes()
    }

    /// Decodes the output of [`State::to_snapshot`]. Never panics.
    ///
    /// # Errors
    /// The data is malformed or has an unknown version.
    pub fn from_snapshot(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut r = Reader::new(bytes);
        let version = r.u8()?;
        if !(FIRST_VERSION..=SNAPSHOT_VERSION).contains(&version) {
            return Err(DecodeError::UnknownVersion {
                what: "snapshot",
                version,
            });
        }
        let mut state = Self {
            now: Timestamp(r.varint()?),
            epoch: Epoch(r.varint()?),
            grace_until: Timestamp(r.varint()?),
            retention: match version {
                WITH_RETENTION.. => get_retention(&mut r)?.clamped(),
                _ => Retention::LEGACY,
            },
            level: match version {
                WITH_LEVEL.. => r.small("level")?,
                _ => 0,
            },
            max_branches: match version {
                WITH_BRANCH_LIMIT.. => r.option(|r| r.small("limit of branches"))?,
                _ => None,
            },
            ..Self::default()
        };
        if version >= WITH_SKIPPED_XIDS {
            state.last_wall = r.option(|r| r.varint().map(WallTime))?;
            state.floor_ms = r.varint()?;
            state.retired_workers = get_worker(&mut r)?.0;
        }
        state.workers = r
            .list(|r| Ok((get_worker(r)?, get_worker_record(r)?)))?
            .into_iter()
            .collect();
        state.databases = r
            .list(|r| Ok((Resource::from(r.str()?), r.array()?)))?
            .into_iter()
            .collect();
        if version >= WITH_ACTIONS {
            state.actions = r.list(Reader::shared_str)?.into_iter().collect();
            let known = |action| state.databases.contains_key(action);
            ensure_valid(!state.actions.iter().any(known), "name of an action")?;
        }
        if version >= WITH_MESSAGES {
            state.subscriptions = get_subscriptions(&mut r, version)?;
            let mut names = state.subscriptions.all().map(|(_, name, _)| name);
            let actions = names.all(|name| state.actions.contains(name));
            ensure_valid(actions, "name of a subscription")?;
        }
        if version >= WITH_RELAYS {
            state.relayed = r.list(Reader::shared_str)?.into_iter().collect();
        }
        if version >= WITH_PLACES {
            let places = r.list(|r| Ok((r.array()?, Place::get(r)?)))?;
            state.places = places.into_iter().collect();
            state.is_rewound = r.bool()?;
        }
        if version >= WITH_PROOFS {
            state.proof_key = r.option(Reader::array)?;
        }
        if version >= WITH_SERVICES {
            services::get_counters(&mut r, &mut state)?;
        }
        for _ in 0..r.varint()? {
            state.read_transaction(&mut r, version)?;
        }
        let next_ticket = r.varint()?;
        state.derive()?;
        for (id, ticket) in r.list(get_ticket)? {
            let xid = ticket.lock_request.xid();
            let known = xid.is_outside() || state.transactions.contains(xid);
            let fresh = state.locks.ticket(id).is_none() && id.0 < next_ticket;
            ensure_valid(known && fresh, "waiting request")?;
            state.arm(ticket.until, Timer::LockWait(id))?;
            state.locks.restore(id, ticket);
        }
        state.locks.restore_next_ticket(next_ticket);
        for (xid, parked) in r.list(|r| Ok((get_xid(r)?, get_parked(r)?)))? {
            ensure_valid(!state.parked.contains_key(&xid), "parked request")?;
            state.arm(parked.until, Timer::Parked(xid))?;
            state.parked_requests += parked.commands.len();
            state.payload_bytes += parked.payload_bytes();
            state.parked.insert(xid, parked);
        }
        r.end()?;
        Ok(state)
    }

    fn read_transaction(&mut self, r: &mut Reader<'_>, version: u8) -> Result<(), DecodeError> {
        let transaction = transaction::get(r, version)?;
        if let Some(keyed) = transaction.keyed() {
            ensure_valid(
                self.transaction_by_key(&keyed.key).is_none(),
                "key of a transaction",
            )?;
            self.payload_bytes += keyed.options.len() as u64;
        }
        ensure_valid(
            !self.transactions.contains(transaction.xid),
            "transaction id",
        )?;
        self.transactions.restore(transaction);
        Ok(())
    }

    /// Rebuilds the indexes, timers and locks that are derived from the workers and transactions.
    fn derive(&mut self) -> Result<(), DecodeError> {
        let workers: Vec<_> = self
            .workers
            .iter()
            .map(|(id, w)| (*id, w.lease.clone()))
            .collect();
        for (id, lease) in workers {
            let Some(holder) = lease else {
                self.free_workers.insert(id);
                continue;
            };
            self.arm(holder.until, Timer::Lease(id))?;
            ensure_valid(self.leased.insert(holder.process, id).is_none(), "lease")?;
        }
        self.restore_message_worker()?;
        let transactions = core::mem::take(&mut self.transactions);
        for transaction in transactions.iter_uncached() {
            self.derive_from(&transaction)?;
        }
        self.transactions = transactions;
        services::derive(self)
    }

    fn derive_from(&mut self, t: &Transaction) -> Result<(), DecodeError> {
        self.check_message_xid(t.xid)?;
        if let Some(ended_at) = t.ended_at {
            self.ended.insert((ended_at, t.xid), ());
        }
        let active = t.status == Status::Active;
        #[cfg(feature = "planted-bugs")]
        let active =
            active || (planted::is(Bug::DelegatedTimesOut) && t.status == Status::Delegated);
        if active {
            self.derive_from_undecided(t)?;
        }
        let pre_committed = t.status == Status::PreCommitted;
        ensure_valid(pre_committed == t.pre_commit_until.is_some(), "pre-commit")?;
        let until = t.pre_commit_until;
        #[cfg(feature = "planted-bugs")]
        let until = until.filter(|_| !planted::is(Bug::PreCommitWaitsForEver));
        if let Some(until) = until {
            self.arm(until, Timer::PreCommit(t.xid))?;
        }
        if let Some(saga) = t.saga() {
            self.payload_bytes += saga.payload_bytes();
            for step in &saga.steps {
                if let Some((at, branch)) = step.answer_by.zip(step.branch) {
                    self.arm(at, Timer::StepAnswer(t.xid, branch))?;
                }
            }
        }
        for held in &t.held {
            self.payload_bytes += held.holder.len() as u64;
        }
        for branch in &t.branches {
            self.payload_bytes += branch.payload.len() as u64;
            if branch.mode == Mode::Message && !branch.status.is_over() {
                self.derive_waiting(t, branch)?;
            }
            let locks = branch.locks.as_slice();
            #[cfg(feature = "planted-bugs")]
            let locks = match planted::is(Bug::LockLostInSnapshot) {
                true => &[],
                false => locks,
            };
            let held = self
                .locks
                .restore_hold(t.xid, branch.id, &branch.resource, locks);
            ensure_valid(held, "row lock")?;
            if let Some(at) = branch.next_attempt_at {
                self.arm(at, Timer::Attempt(t.xid, branch.id))?;
            }
        }
        Ok(())
    }

    fn derive_from_undecided(&mut self, t: &Transaction) -> Result<(), DecodeError> {
        #[cfg(not(feature = "planted-bugs"))]
        self.arm(t.deadline, Timer::Deadline(t.xid))?;
        #[cfg(feature = "planted-bugs")]
        if !planted::is(Bug::DeadlineLostInSnapshot) {
            self.arm(t.deadline, Timer::Deadline(t.xid))?;
        }
        if let Some(until) = t.commit_until {
            self.arm(until, Timer::CommitWait(t.xid))?;
        }
        let worker = self.workers.get_mut(&t.xid.worker());
        let worker = worker.ok_or(DecodeError::OutOfRange { what: "worker id" })?;
        worker.undecided.insert(t.xid);
        if let Some(parent) = t.parent {
            self.nested.entry(parent).or_default().insert(t.xid);
        }
        Ok(())
    }

    fn arm(&mut self, at: Timestamp, timer: Timer) -> Result<(), DecodeError> {
        ensure_valid(self.deadlines.restore(at, timer), "time")
    }
}

/// Fails unless `holds` is true. Used for snapshots that decode but are inconsistent.
fn ensure_valid(holds: bool, what: &'static str) -> Result<(), DecodeError> {
    if holds {
        Ok(())
    } else {
        Err(DecodeError::OutOfRange { what })
    }
}
