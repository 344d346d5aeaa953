//! What the leader learns from the agents' reports: which databases are copies, which have orphans
//! or have lost commits, and whether its own log has gone back in time.

mod copies;
pub(crate) mod losses;

use std::collections::{BTreeMap, HashMap};

use accede_connect::limits::PROBE_INTERVAL;
use accede_core::{DatabaseId, Epoch, Place, Resource, State, Timestamp};
use accede_proto::v1::{
    DatabasePlace, DatabaseReport, LockoutReport, LogPosition, Refusal, refusal::Code,
};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use self::copies::{Evidence, Verdict};
use crate::{
    clock,
    context::ServerContext,
    limits::{COPY_PROVEN_AFTER, FINDING_KEPT, LIST_DEFAULT, SIGHTING_KEPT},
    wire::refusal,
};

pub(crate) const REWOUND: &str = "the coordinator's log has lost entries that an agent has seen, as \
    after a restored disk or dump, so it decides nothing; stop the coordinator, and bring back the \
    newer log or run `accede cluster recover`";

#[derive(Default)]
pub(crate) struct Databases(Mutex<Reports>);

/// The reports to one leadership.
#[derive(Default)]
struct Reports {
    /// A random number, because a log that has gone back repeats its epochs.
    leadership: u64,
    /// The time of the last entry of the earlier leaders.
    inherited: Timestamp,
    /// When each original was last seen running.
    sightings: HashMap<DatabaseId, Instant>,
    /// The refused instances.
    copies: BTreeMap<(DatabaseId, String), Rival>,
    orphans: BTreeMap<Resource, Orphans>,
    /// The databases whose agents have locked themselves out, each with the time of the last report
    /// and a warning.
    lockouts: BTreeMap<DatabaseId, (Instant, String)>,
    server_changes: u64,
}

struct Rival {
    appeared: Instant,
    reported: Instant,
    /// `None` while the verdict is open.
    warning: Option<String>,
}

struct Orphans {
    count: u32,
    reported: Instant,
    warning: String,
}

/// The figures for metrics and alerts.
#[derive(Clone, Copy, Default)]
pub(crate) struct Counts {
    pub(crate) orphans: u64,
    pub(crate) copies: usize,
    pub(crate) server_changes: u64,
    pub(crate) is_rewound: bool,
}

impl Databases {
    /// Begins a leadership. `state` has all entries of the earlier ones.
    pub(crate) fn take_office(&self, state: &State) {
        let mut reports = self.0.lock();
        *reports = Reports {
            leadership: uuid::Uuid::new_v4().as_u64_pair().1,
            inherited: state.now(),
            // The originals' agents need time to reconnect.
            sightings: state
                .resources()
                .map(|(_, id)| (*id, clock::now()))
                .collect(),
            server_changes: reports.server_changes,
            ..Reports::default()
        };
    }

    /// How far this leader's log has come, unless the state already has a successor's entries.
    /// A rewound log has no position, because the complete one would be behind it.
    pub(crate) fn position(&self, context: &ServerContext) -> Option<LogPosition> {
        let (state, reports) = (context.state.read(), self.0.lock());
        let is_own = context.leader_epoch() == Some(state.epoch());
        (is_own && !state.is_rewound()).then(|| LogPosition {
            cluster_id: context.cluster.clone(),
            leadership: reports.leadership,
            time_ms: state.now().0,
            recovery: state.recovery(),
        })
    }

    /// Returns this leader's epoch if an earlier one had come further than the log that it has
    /// inherited, and nobody knows that yet.
    pub(crate) fn is_behind(&self, context: &ServerContext, seen: &LogPosition) -> Option<Epoch> {
        let (state, reports) = (context.state.read(), self.0.lock());
        let is_behind = seen.cluster_id == context.cluster
            && !context.config.shares_cluster_id
            && seen.leadership != reports.leadership
            && seen.time_ms > reports.inherited.0
            && seen.recovery >= state.recovery();
        context
            .leader_epoch()
            .filter(|_| is_behind && !state.is_rewound())
    }

    /// Returns the database's place if that has changed, and the refusal if this may be a copy.
    pub(crate) fn judge(
        &self,
        state: &State,
        (resource, database): (&Resource, DatabaseId),
        seen: &DatabasePlace,
        report: &DatabaseReport,
    ) -> (Option<Place>, Option<Refusal>) {
        let known = state.place(&database).cloned().unwrap_or_default();
        // An agent that has lost its server has no news. It only has to learn of a move.
        if !report.is_live && known.addresses.contains(&seen.address) {
            return (None, None);
        }
        // A copy under another database name has another resource name by default.
        let bound = state.resources().find(|(_, id)| **id == database);
        let resource = bound.map_or(resource, |(name, _)| name);
        let (mut reports, now) = (self.current(), clock::now());
        let key = (database, seen.instance.clone());
        let appeared = reports
            .copies
            .remove(&key)
            .map_or(now, |copy| copy.appeared);
        let sighting = reports.sightings.get(&database).copied();
        let evidence = Evidence {
            was_accepted_before: !known.instance.is_empty()
                && report.accepted_instance == known.instance,
            is_original_seen: sighting.is_some() && !known.instance.is_empty(),
            have_both_run: sighting.is_some_and(|at| at > appeared + COPY_PROVEN_AFTER),
        };
        let mut place = known.clone();
        let verdict = copies::judge(&mut place, seen, evidence, || {
            state.needs(resource).is_some()
        });
        if copies::differ(&known.server, &place.server) {
            reports.server_changes += 1;
            tracing::warn!(
                %resource,
                address = seen.address,
                "another server has taken over the database; unless it was a synchronous replica, \
                 check the last transactions for lost rows"
            );
        }
        let changed = (place != known).then_some(place);
        let Some(message) = verdict.explain(resource, &known, &seen.address) else {
            reports.sightings.insert(database, now);
            return (changed, None);
        };
        let mut refusal = refusal::new(Code::ResourceMismatch, message.clone());
        let warning = (verdict != Verdict::Undecided).then_some(message);
        if warning.is_none() {
            refusal.retry_after_ms = u32::try_from(PROBE_INTERVAL.as_millis()).unwrap_or(u32::MAX);
        }
        reports.copies.insert(
            key,
            Rival {
                appeared,
                reported: now,
                warning,
            },
        );
        (changed, Some(refusal))
    }

    /// Returns whether an agent that is locked out may use the server to which its address now leads.
    /// It may if an operator has moved the database there, or if that server is already accepted.
    pub(crate) fn judge_lockout(
        &self,
        state: &State,
        (resource, database): (Resource, DatabaseId),
        report: &LockoutReport,
    ) -> bool {
        let Some(known) = state.place(&database) else {
            return false;
        };
        let address = &report.address;
        // A move leaves the instance open, until the first agent has reported one.
        let is_accepted = if known.instance.is_empty() {
            known.addresses.contains(address)
        } else {
            known.instance == report.rival_instance
        };
        if is_accepted {
            self.current().lockouts.remove(&database);
            return true;
        }
        let warning = format!(
            "agents of {resource:?} accept no branches or orders, because {address} has led to a \
             second server or other tables while the first still took writes. Point the address \
             back, or stop the first server and run `accede resource move {resource} {address}`"
        );
        let lockouts = &mut self.current().lockouts;
        lockouts.insert(database, (clock::now(), warning));
        false
    }

    /// Waits until the last sighting of a database has expired, and returns whether none has followed.
    pub(crate) async fn falls_silent(&self, database: DatabaseId) -> bool {
        let sighting = || self.current().sightings.get(&database).copied();
        if let Some(last) = sighting() {
            sleep_until(last + SIGHTING_KEPT).await;
        }
        sighting().is_none()
    }

    /// A report without orphans clears nothing, because its agent may not have searched yet.
    pub(crate) fn note_orphans(&self, resource: Resource, report: &DatabaseReport) {
        let count = report.orphans;
        if count == 0 {
            return;
        }
        let xids = report.orphan_xids.iter().take(LIST_DEFAULT);
        let xids = Vec::from_iter(xids.map(|xid| format!("{xid:016x}"))).join(", ");
        let warning = format!(
            "{resource:?} has unfinished branches of transactions that have ended or are unknown \
             ({count} in all): {xids}. Its agent's log names each; finish them by hand, as in \
             docs/operations/backup.md"
        );
        let reported = clock::now();
        self.current().orphans.insert(
            resource,
            Orphans {
                count,
                reported,
                warning,
            },
        );
    }

    /// The reports that have not expired.
    fn current(&self) -> parking_lot::MutexGuard<'_, Reports> {
        let (mut reports, now) = (self.0.lock(), clock::now());
        reports.sightings.retain(|_, at| now < *at + SIGHTING_KEPT);
        reports
            .lockouts
            .retain(|_, (at, _)| now < *at + SIGHTING_KEPT);
        reports
            .copies
            .retain(|_, copy| now < copy.reported + FINDING_KEPT);
        reports
            .orphans
            .retain(|_, found| now < found.reported + FINDING_KEPT);
        reports
    }
}

pub(crate) fn counts(context: &ServerContext) -> Counts {
    let is_rewound = context.state.read().is_rewound();
    let reports = context.databases.current();
    Counts {
        orphans: reports
            .orphans
            .values()
            .map(|found| u64::from(found.count))
            .sum(),
        copies: reports
            .copies
            .values()
            .filter(|copy| copy.warning.is_some())
            .count(),
        server_changes: reports.server_changes,
        is_rewound,
    }
}

/// The findings for `accede status`.
pub(crate) fn warnings(context: &ServerContext) -> Vec<String> {
    let rewound = context
        .state
        .read()
        .is_rewound()
        .then(|| REWOUND.to_owned());
    let reports = context.databases.current();
    let orphans = reports.orphans.values().map(|found| found.warning.clone());
    let copies = reports
        .copies
        .values()
        .filter_map(|copy| copy.warning.clone());
    let lockouts = reports
        .lockouts
        .values()
        .map(|(_, warning)| warning.clone());
    rewound
        .into_iter()
        .chain(context.losses.warnings())
        .chain(orphans)
        .chain(copies)
        .chain(lockouts)
        .collect()
}
