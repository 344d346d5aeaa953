//! The list of instances, for the status and for choosing a successor. Nothing that is acknowledged
//! depends on it.

use std::collections::BTreeMap;
use std::time::Duration;

use prost::Message as _;
use tokio::time::{sleep, timeout};

use super::connection::Connection;
use super::format::{self, Report};
use super::instance::Instance;
use super::limits::{ABSENT, BEAT, BEATS_PER_CHECK, FORGOTTEN, POLL};
use super::snapshots;
use super::tables::{InstanceRow, StoreError};
use super::trouble::Trouble;
use crate::clock::Stopwatch;
use crate::cluster::limits::{CAUGHT_UP, HAND_OVER};
use crate::cluster::{MemberStatus, Role};

/// The other instances by their ids, or `None` before the first look.
#[derive(Default)]
pub(super) struct Roster(Option<BTreeMap<u64, Seen>>);

#[derive(Clone)]
struct Seen {
    report: Report,
    beat: u64,
    /// When this instance first saw that beat. No clocks are compared.
    at: Stopwatch,
    /// Whether it has seen the row change or appear. A row that was already there may be old.
    has_changed: bool,
}

impl Roster {
    fn record(&mut self, rows: Vec<InstanceRow>) {
        let before = self.0.take();
        let seen = rows.into_iter().map(|row| {
            let known = before.as_ref().and_then(|all| all.get(&row.id));
            let unchanged = known.filter(|seen| seen.beat == row.beat).cloned();
            let seen = unchanged.unwrap_or_else(|| Seen {
                report: Report::decode(row.status).unwrap_or_default(),
                beat: row.beat,
                at: Stopwatch::start(),
                has_changed: before.is_some(),
            });
            (row.id, seen)
        });
        self.0 = Some(seen.collect());
    }
}

impl Instance {
    /// Keeps this instance's row and its list of the others up to date.
    pub(super) async fn send_beats(self) {
        let mut database = self.connection();
        for beat in 1..=u64::MAX {
            // The log's own connection reports what is wrong with the database.
            if let Err(error) = self.beat(&mut database, beat).await {
                tracing::debug!(%error, "cannot update the list of instances");
            }
            let _ = timeout(BEAT, self.0.beat.notified()).await;
        }
    }

    async fn beat(&self, database: &mut Connection, beat: u64) -> Result<(), StoreError> {
        let (id, status) = (
            self.0.own.id,
            format::encode(&self.report(self.trouble().as_ref())),
        );
        let row = InstanceRow { id, beat, status };
        database.with(&row, |db, row| db.put_instance(row)).await?;
        self.look(database).await?;
        if !self.leads() {
            return Ok(());
        }
        let mut asking = self.present().into_iter();
        if let Some(next) = asking.find(|other| other.wants_to_lead && other.can_lead) {
            self.resign_for(next.instance.id);
        }
        for (id, seen) in self.others() {
            if seen.at.elapsed() > self.0.log.scaled(FORGOTTEN) {
                database.run(|db| db.remove_instance(id, seen.beat)).await?;
            }
        }
        // If rows or snapshots were deleted, the state would otherwise end with the last instance.
        if beat.is_multiple_of(BEATS_PER_CHECK) {
            let is_loadable = snapshots::is_loadable(database).await?;
            self.update(|state| state.needs_snapshot = !is_loadable);
            self.watch_replication(database).await?;
        }
        Ok(())
    }

    pub(super) async fn look(&self, database: &mut Connection) -> Result<(), StoreError> {
        let mut rows = database.run(|db| db.instances()).await?;
        rows.retain(|row| row.id != self.0.own.id);
        self.0.roster.send_modify(|roster| roster.record(rows));
        Ok(())
    }

    fn report(&self, trouble: Option<&Trouble>) -> Report {
        let (state, behind) = (self.state(), self.behind());
        let is_current = behind.is_some_and(|behind| behind < self.0.log.scaled(CAUGHT_UP));
        Report {
            instance: self.0.own.clone(),
            version: self.0.config.version.clone(),
            settings: self.0.config.settings,
            applied: self.applied(),
            behind_ms: behind.map(|behind| behind.as_millis() as u64),
            can_lead: is_current && trouble.is_none() && !state.is_leaving,
            wants_to_lead: self.0.own.is_isolated && !state.has_led,
            is_ahead: matches!(state.trouble, Some((Trouble::Ahead, _))),
            problem: trouble.map(ToString::to_string).or(state.notice),
        }
    }

    fn others(&self) -> BTreeMap<u64, Seen> {
        self.0.roster.borrow().0.clone().unwrap_or_default()
    }

    fn is_present(&self, seen: &Seen) -> bool {
        seen.has_changed && seen.at.elapsed() < self.0.log.scaled(ABSENT)
    }

    /// The reports of the other instances that are running, sorted by level and name.
    fn present(&self) -> Vec<Report> {
        let present = self
            .others()
            .into_values()
            .filter(|seen| self.is_present(seen));
        let mut all: Vec<_> = present.map(|seen| seen.report).collect();
        all.sort_by_key(|report| (report.instance.level, report.instance.name.clone()));
        all
    }

    /// Fails if a running instance has rows after `index` that the database has lost. Continuing
    /// the log would discard what an operator can still save.
    pub(super) fn nobody_is_ahead(&self, index: u64) -> Result<(), Trouble> {
        let mut others = self.present().into_iter();
        match others.find(|other| other.is_ahead && other.applied > index) {
            Some(other) => Err(Trouble::OtherIsAhead(other.instance.name)),
            None => Ok(()),
        }
    }

    /// Returns all instances, sorted by name. One that was killed is listed for another minute,
    /// unless its name is in use again.
    #[must_use]
    pub fn status(&self) -> Vec<MemberStatus> {
        self.trouble_and_status().1
    }

    /// Returns this instance's trouble, and a [`status`](Self::status) that agrees with it.
    #[must_use]
    pub fn trouble_and_status(&self) -> (Option<Trouble>, Vec<MemberStatus>) {
        let trouble = self.trouble();
        let leader = if self.leads() {
            Some(self.0.own.id)
        } else {
            self.other_leader(&self.state()).map(|lead| lead.id)
        };
        let others = self.others().into_iter().filter_map(|(id, seen)| {
            let is_present = self.is_present(&seen) || leader == Some(id);
            let is_known = seen.has_changed || seen.at.elapsed() > self.0.log.scaled(ABSENT);
            (is_present || is_known).then_some((seen.report, is_present))
        });
        let all = others.chain([(self.report(trouble.as_ref()), true)]);
        let mut all: Vec<_> = all.map(|one| self.describe(one, leader)).collect();
        all.sort_by_key(|one| (one.name.clone(), !one.is_present));
        all.dedup_by(|later, first| later.name == first.name && !later.is_present);
        (trouble, all)
    }

    fn describe(&self, (report, is_present): (Report, bool), leader: Option<u64>) -> MemberStatus {
        let difference = if report.instance.level != self.0.own.level {
            Some("its version uses different data formats; upgrade all instances")
        } else if report.settings != self.0.config.settings {
            Some("its retention or callback settings differ")
        } else {
            None
        };
        MemberStatus {
            role: if leader == Some(report.instance.id) {
                Role::Leader
            } else {
                Role::Follower
            },
            name: report.instance.name,
            is_present,
            address: report.instance.address,
            version: report.version,
            applied: report.applied,
            behind: report.behind_ms.map(Duration::from_millis),
            problem: if is_present {
                report.problem.or(difference.map(str::to_owned))
            } else {
                Some("it has stopped reporting to the database".to_owned())
            },
            is_needed: false,
        }
    }

    /// Transfers leadership to the named instance, or to the one with the lowest format level,
    /// which all others can follow. Returns the new leader's name once it has taken over.
    ///
    /// # Errors
    /// No such instance can become leader now, or it did not take over in time.
    pub async fn hand_over(&self, to: Option<&str>) -> Result<String, String> {
        if !self.leads() {
            return Err(format!(
                "{} is no longer the leader; retry the command",
                self.name()
            ));
        }
        if to == Some(self.name()) {
            return Ok(self.name().to_owned());
        }
        // In a rolling update, the successor may have started a moment ago.
        let mut roster = self.0.roster.subscribe();
        self.0.beat.notify_one();
        let _ = timeout(BEAT, roster.changed()).await;
        let is_meant = |other: &Report| to.is_none_or(|name| name == other.instance.name);
        let mut others = self.present().into_iter();
        let Some(next) = others.find(|other| other.can_lead && is_meant(other)) else {
            return Err(format!(
                "{} cannot become leader now: a successor must be running and caught up; see \
                 `accede cluster status`",
                to.unwrap_or("another instance")
            ));
        };
        let next = next.instance;
        self.resign_for(next.id);
        let taken_over = timeout(self.0.log.scaled(HAND_OVER), async {
            while self.state().lead.is_none_or(|lead| lead.id != next.id) {
                sleep(POLL / 10).await;
            }
        });
        match taken_over.await {
            Ok(()) => Ok(next.name),
            Err(_) => Err(format!(
                "{} did not take over in time; another instance will",
                next.name
            )),
        }
    }

    fn resign_for(&self, successor: u64) {
        self.update(|state| state.successor = Some(successor));
        self.0.work.notify_one();
    }
}
