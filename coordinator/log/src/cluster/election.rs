//! Detects a lost leader, and starts elections.
//!
//! Raft's own timers cannot tell a dead leader from slow disks, because heartbeats and votes wait for
//! fsyncs. Probes do not. So a member starts an election once the probes show that a quorum has no
//! leader and would vote for it, which also takes the place of Raft's pre-vote. None of this affects
//! safety: every vote is still checked by the replication core.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::Member;
use super::electability::{Electability, electability};
use super::limits::{BEFORE_ELECTION, DISK_HANGS, ELECTION_DOUBLINGS, HEARTBEAT, LOOK, ROLL_CALL};
use super::probe::{Reachable, reachable_among};
use super::view::View;
use super::wire::Hello;
use crate::clock::Stopwatch;

/// The state of the quorum according to the latest probes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct QuorumState {
    /// A quorum responds, and no member is in a later term.
    pub(super) is_supported: bool,
    pub(super) is_leaderless: bool,
    pub(super) needs_recovery: bool,
}

/// A period during which a quorum has no leader, with the elections held so far.
struct ElectionRound {
    /// The highest term of any member. `since` is when that term was first seen.
    term: u64,
    since: Stopwatch,
    elections: u32,
}

/// Returns the member that reports being the leader, unless its term is outdated.
pub(super) fn leader_in<'a>(view: &View, reachable: &'a Reachable) -> Option<&'a Hello> {
    let leaders = reachable.values().filter(|hello| !hello.leads.is_empty());
    leaders
        .max_by_key(|hello| hello.term)
        .filter(|hello| hello.term >= view.term)
}

/// Returns whether a quorum would vote for `candidate` now.
pub(super) fn can_win(candidate: &Hello, view: &View, reachable: &Reachable) -> bool {
    // Whether all voters are reachable and none has a newer log than the candidate. A member that
    // truncated its log at startup votes only in that case.
    let has_everything = view.voters.iter().flatten().all(|id| {
        reachable
            .get(id)
            .is_some_and(|voter| voter.last <= candidate.last)
    });
    let is_free = |voter: &Hello| voter.is_leaderless && (has_everything || !voter.is_truncated);
    let accepts = |voter: &Hello| {
        is_free(voter) && voter.last <= candidate.last && voter.level >= candidate.level
    };
    view.votes(candidate.node)
        && is_free(candidate)
        && view.is_majority(|id| reachable.get(&id).is_some_and(accepts))
}

impl ElectionRound {
    fn count_election(&mut self, term: u64, member: &Member) {
        (self.term, self.since) = (self.term.max(term), Stopwatch::start());
        self.elections += 1;
        if self.elections > 1 {
            tracing::warn!(
                term,
                failed = self.elections - 1,
                wait = ?member.backoff(self.elections),
                "an election has failed, and the next one gets more time; check the members' \
                 disks and network, or raise election_timeout"
            );
        }
    }

    /// Returns this member's position among the candidates that can win. Candidates start their
    /// elections one after another to avoid split votes.
    fn turn(&self, view: &View, reachable: &Reachable) -> Option<u32> {
        let candidates = reachable
            .values()
            .filter(|hello| can_win(hello, view, reachable));
        let mut candidates: Vec<&Hello> = candidates.collect();
        candidates.sort_by_key(|hello| hello.disk_hangs);
        let position = candidates
            .iter()
            .position(|hello| hello.node == view.node)? as u64;
        // Rotate the order after repeated failures, so that a candidate that keeps losing is not
        // always first.
        let shift = if self.elections < 2 { 0 } else { self.term };
        u32::try_from((position + shift) % candidates.len() as u64).ok()
    }
}

impl Member {
    pub(super) fn quorum_state(&self) -> QuorumState {
        *self.0.quorum_state.lock()
    }

    pub(super) async fn run_elections(self) {
        let mut round: Option<ElectionRound> = None;
        loop {
            sleep(LOOK).await;
            let (view, own, peers) = (self.view(), self.hello(), self.reachable_peers());
            let reachable = reachable_among(&own, peers.clone());
            let term = reachable
                .values()
                .map(|hello| hello.term)
                .max()
                .unwrap_or(0);
            let quorum_state = QuorumState {
                is_supported: term <= view.term
                    && self.0.resigned_term.load(Relaxed) < view.term
                    && view.is_majority(|id| reachable.contains_key(&id)),
                is_leaderless: leader_in(&view, &reachable).is_none(),
                needs_recovery: electability(&view, &reachable, &own, &peers)
                    == Electability::Recovery,
            };
            *self.0.quorum_state.lock() = quorum_state;
            let has_none = |id| reachable.get(&id).is_some_and(|hello| hello.is_leaderless);
            if !(quorum_state.is_leaderless && view.is_majority(has_none)) {
                round = None;
                continue;
            }
            let round = round.get_or_insert_with(|| ElectionRound {
                term,
                since: Stopwatch::start(),
                elections: 0,
            });
            if term > round.term {
                round.count_election(term, &self);
            }
            let turn = round.turn(&view, &reachable).filter(|_| !view.is_elected);
            let wait = |turn| self.backoff(round.elections) + self.0.log.election_timeout * turn;
            if turn.is_some_and(|turn| round.since.elapsed() >= wait(turn))
                && let Ok(replica) = self.replica()
            {
                tracing::info!(
                    term = view.term + 1,
                    "there is no leader; starting an election"
                );
                // The new term becomes visible only after an fsync. Count the election now, so that
                // this member does not start another one meanwhile.
                round.count_election(view.term + 1, &self);
                // If the replication core has stopped, the log reports the cause.
                let _ = timeout(LOOK, replica.start_election()).await;
            }
        }
    }

    /// Returns how long to wait for a leader after the given number of elections.
    fn backoff(&self, elections: u32) -> Duration {
        match elections.checked_sub(1) {
            None => self.0.log.scaled(BEFORE_ELECTION),
            Some(failed) => self.0.log.election_timeout * (2 << failed.min(ELECTION_DOUBLINGS)),
        }
    }

    pub(super) async fn send_heartbeats(self) {
        while let Ok(replica) = self.replica() {
            if self.view().is_elected && replica.send_heartbeat().await.is_err() {
                return;
            }
            drop(replica);
            sleep(HEARTBEAT).await;
        }
    }

    pub(super) fn disk_hangs(&self) -> bool {
        let pending = self.replica().map(|replica| replica.flush_time_pending());
        pending.is_ok_and(|time| time >= self.0.log.scaled(DISK_HANGS))
    }

    /// Reports a hung disk and transfers leadership away from it. A leader can still commit with
    /// its followers' disks alone, but then tolerates no further failure.
    pub(super) async fn watch_disk(self) {
        let mut hung = false;
        loop {
            sleep(ROLL_CALL).await;
            let hangs = self.disk_hangs();
            match (std::mem::replace(&mut hung, hangs), hangs) {
                (false, true) => {
                    tracing::error!("a write to the log does not finish; check the disk")
                }
                (true, false) => tracing::info!("the disk responds again"),
                _ => {}
            }
            if hangs
                && self.leader().is_none()
                && let Ok(leader) = self.hand_over(None).await
            {
                tracing::warn!(leader, "transferred leadership, because the disk hangs");
            }
        }
    }
}
