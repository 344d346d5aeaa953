//! A transaction begun under a named lock starts to commit only while the lock is held, and a
//! conflicting holder acquires the lock only after that transaction has ended.

use std::collections::{BTreeMap, BTreeSet};

use accede_core::{Command, Decision, LOCKS, LockKey, LockMode, Reply, Status, Xid};

use super::Invariant;
use crate::oracle::{Facts, Observation, Step};

#[derive(Default)]
pub(super) struct WorkNeedsLock {
    /// The named lock under which each transaction was begun.
    under: BTreeMap<Xid, Xid>,
    /// The transactions begun under a named lock that were still active after the last command.
    active: BTreeSet<Xid>,
    /// The name of each granted lock, and whether it is exclusive.
    granted: BTreeMap<Xid, (LockKey, bool)>,
}

impl WorkNeedsLock {
    /// Returns the named locks that enclose a transaction, innermost first.
    fn locks_around(&self, xid: Xid) -> impl Iterator<Item = Xid> {
        let around = |xid: &Xid| self.under.get(xid).copied();
        std::iter::successors(around(&xid), around)
    }

    fn note_begin(&mut self, facts: &Facts, step: &Step<'_>) {
        let (xid, lock) = match step.command {
            Command::BeginUnderLock(under) => (under.begin.xid, Some(under.lock)),
            Command::Begin(begin) => {
                let open = begin.parent.filter(|xid| !facts.ended.contains(xid));
                let lock = open.and_then(|parent| self.under.get(&parent));
                (begin.xid, lock.copied())
            }
            _ => return,
        };
        if let (Some(lock), None, Reply::Ok) = (lock, step.before, step.reply) {
            self.under.insert(xid, lock);
            self.active.insert(xid);
        }
    }

    fn commits_need_locks(&mut self, facts: &Facts) -> Result<(), String> {
        let known = |xid: &Xid| facts.witness.transaction(*xid);
        let is_active = |xid: &Xid| known(xid).is_some_and(|t| t.status() == Status::Active);
        let moved: Vec<Xid> = self.active.extract_if(.., |xid| !is_active(xid)).collect();
        // Skip transactions that are named locks themselves: their commit only releases the lock.
        let commits = |xid: &Xid| {
            known(xid)
                .is_some_and(|t| t.decision() != Some(Decision::RollBack) && t.token().is_none())
        };
        for xid in moved.into_iter().filter(commits) {
            let mut locks = self.locks_around(xid);
            if let Some(lock) = locks.find(|lock| facts.decisions.contains_key(lock)) {
                return Err(format!("{xid}: commits after losing its lock {lock}"));
            }
        }
        Ok(())
    }

    fn names_wait_for_work(&mut self, facts: &Facts) -> Result<(), String> {
        let requests = facts.locks.grants.iter().map(|grant| &grant.wanted);
        for wanted in requests.filter(|wanted| *wanted.resource == *LOCKS) {
            let (name, alone) = (
                &wanted.locks[0].key,
                wanted.locks[0].mode == LockMode::Exclusive,
            );
            let excludes = |lock: &Xid| {
                let theirs = self.granted.get(lock);
                theirs.is_some_and(|(theirs, they_alone)| theirs == name && (alone || *they_alone))
            };
            for work in self.under.keys().filter(|xid| !facts.ended.contains(xid)) {
                if let Some(lock) = self.locks_around(*work).find(excludes) {
                    return Err(format!(
                        "{}: takes over from lock {lock}, whose work {work} has not ended",
                        wanted.xid
                    ));
                }
            }
            self.granted.insert(wanted.xid, (name.clone(), alone));
        }
        Ok(())
    }
}

impl Invariant for WorkNeedsLock {
    fn name(&self) -> &'static str {
        "work_needs_lock"
    }

    fn check(&mut self, facts: &Facts, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Applied(step) = observation else {
            return Ok(());
        };
        self.note_begin(facts, step);
        self.commits_need_locks(facts)?;
        self.names_wait_for_work(facts)
    }
}
