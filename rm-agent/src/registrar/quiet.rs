//! The tables in which no branch can be undecided, so that a search of them costs no round trip.
//!
//! The coordinator's word holds for [`QUIET_PROMISE`], during which it delays the branches of other agents.
//! This agent's own branches end it at once.

use std::{collections::HashMap, time::Duration, time::Instant};

use accede_proto::waits::QUIET_PROMISE;
use parking_lot::Mutex;

use crate::{clock, limits};

/// How long after its last search the promise for a table is renewed along with others.
const IN_USE_FOR: Duration = Duration::from_secs(10);

/// A time in which no undecided row was visible in some tables.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Quiet {
    pub(crate) since: Instant,
    pub(crate) until: Instant,
}

#[derive(Debug)]
struct Table {
    /// After `until`, it is only likely that the table is still quiet.
    quiet: Option<Quiet>,
    written: Option<Instant>,
    searched: Instant,
}

/// The searched tables of each resource, by their names in lowercase. The empty name stands for all
/// tables. It is not part of this crate's stable API.
#[derive(Debug, Default)]
pub struct QuietTables(Mutex<HashMap<String, HashMap<String, Table>>>);

impl QuietTables {
    /// Returns `None` if one of the tables is busy, or the coordinator has not been asked about it.
    pub(crate) fn get(&self, resource: &str, names: &[String]) -> Option<Quiet> {
        let (mut resources, now) = (self.0.lock(), clock::now());
        let tables = resources.get_mut(resource)?;
        let mut all: Option<Quiet> = None;
        for name in names {
            let table = tables.get_mut(name)?;
            table.searched = now;
            let (own, others) = (table.quiet?, all.or(table.quiet)?);
            all = Some(Quiet {
                since: own.since.max(others.since),
                until: own.until.min(others.until),
            });
        }
        all
    }

    /// Precedes a question about these tables, so that a write during it is noticed.
    pub(crate) fn watch(&self, resource: &str, names: &[String]) {
        let mut resources = self.0.lock();
        let tables = resources.entry(resource.to_owned()).or_default();
        if tables.len() >= limits::MAX_REMEMBERED_TABLES {
            tables.clear();
        }
        for name in names {
            // A write before this moment must not go unnoticed after the tables were cleared.
            let now = clock::now();
            tables.entry(name.clone()).or_insert(Table {
                quiet: None,
                written: Some(now),
                searched: now,
            });
        }
    }

    /// The quiet tables that have been searched lately.
    pub(crate) fn in_use(&self, resource: &str) -> Vec<String> {
        let (resources, now) = (self.0.lock(), clock::now());
        let tables = resources.get(resource).into_iter().flatten();
        let used = tables.filter(|(_, it)| it.quiet.is_some() && now < it.searched + IN_USE_FOR);
        used.map(|(name, _)| name.clone()).collect()
    }

    /// Notes the coordinator's response to a question that was sent at the time `asked`.
    pub(crate) fn note_answer(
        &self,
        resource: &str,
        asked: Instant,
        (names, quiet_us): (&[String], &[u64]),
    ) {
        let (mut resources, now) = (self.0.lock(), clock::now());
        let Some(tables) = resources.get_mut(resource) else {
            return;
        };
        for (name, &quiet_us) in names.iter().zip(quiet_us) {
            if let Some(table) = tables.get_mut(name) {
                let is_quiet = quiet_us > 0 && table.written.is_none_or(|at| at <= asked);
                table.quiet = is_quiet.then(|| Quiet {
                    since: now
                        .checked_sub(Duration::from_micros(quiet_us))
                        .unwrap_or(now),
                    until: asked + QUIET_PROMISE,
                });
            }
        }
    }

    /// Notes that a branch has registered with rows of these tables, before it commits.
    pub(crate) fn note_written<'a>(&self, resource: &str, names: impl Iterator<Item = &'a str>) {
        let mut resources = self.0.lock();
        let Some(tables) = resources.get_mut(resource) else {
            return;
        };
        let (mut names, now) = (Vec::from_iter(names), clock::now());
        names.dedup();
        for name in names.iter().chain(names.first().map(|_| &"")) {
            if let Some(table) = tables.get_mut(&name.to_ascii_lowercase()) {
                (table.quiet, table.written) = (None, Some(now));
            }
        }
    }

    /// Like [`note_written`](Self::note_written), for a write to unknown tables.
    pub(crate) fn note_all_written(&self, resource: &str) {
        self.0.lock().remove(resource);
    }

    /// Follows the end of a session, after which the coordinator would announce no write.
    pub(crate) fn forget(&self) {
        self.0.lock().clear();
    }
}
