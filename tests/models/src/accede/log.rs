//! Models the coordinators' replicated log, as one transaction sees it.
//!
//! A late message between coordinators has the same effect as taking that step when it arrives:
//! either a newer term rejects it, or the receiver already has its contents. Replication and votes
//! are therefore single steps between two running nodes, which can happen at any time or never.

use super::{
    Planted,
    entries::{Command, Entries, Entry},
};
use crate::rules::Outcome;

/// The transaction's status according to a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Status {
    Active,
    Preparing,
    PreCommitted,
    Committing,
    RollingBack,
}

/// A coordinator.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Node {
    pub(crate) is_up: bool,
    /// The node's current term. The term and the log survive crashes.
    term: u8,
    log: Entries,
    /// If the node believes that it is the leader, the number of entries that it knows are
    /// committed. A leader that learns of a commit late is not modeled separately, since it behaves
    /// like one that has not acted on the commit yet.
    leads: Option<usize>,
}

/// All coordinators.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Log {
    pub(crate) nodes: Vec<Node>,
}

/// Returns the transaction's status after applying these entries.
fn status(log: &Entries, planted: Planted) -> Status {
    let mut status = Status::Active;
    let mut pre_committed_in = 0;
    for entry in log.iter() {
        let is_revocable = planted == Planted::RevocablePreCommit && entry.term > pre_committed_in;
        status = match (status, entry.command) {
            (Status::Active, Command::Prepare) => Status::Preparing,
            (Status::Preparing, Command::PreCommit) => {
                pre_committed_in = entry.term;
                Status::PreCommitted
            }
            (Status::PreCommitted, Command::Commit) => Status::Committing,
            (Status::Active | Status::Preparing, Command::RollBack) => Status::RollingBack,
            (Status::PreCommitted, Command::RollBack) if is_revocable => Status::RollingBack,
            (
                unchanged,
                Command::LeaderStart
                | Command::Prepare
                | Command::PreCommit
                | Command::Commit
                | Command::RollBack,
            ) => unchanged,
        };
    }
    status
}

impl Log {
    /// Creates this many coordinators, with the first as the leader.
    pub(crate) fn new(nodes: usize) -> Self {
        let first_entry = Entry {
            term: 1,
            command: Command::LeaderStart,
        };
        let mut log = Entries::default();
        log.push(first_entry);
        let node = |at| Node {
            is_up: true,
            term: 1,
            log,
            leads: (at == 0).then_some(1),
        };
        Self {
            nodes: (0..nodes).map(node).collect(),
        }
    }

    pub(crate) fn majority(&self) -> usize {
        self.nodes.len() / 2 + 1
    }

    pub(crate) fn has_majority_up(&self) -> bool {
        self.nodes.iter().filter(|n| n.is_up).count() >= self.majority()
    }

    /// Whether there is a leader that a majority still follows.
    pub(crate) fn has_leader(&self) -> bool {
        self.nodes
            .iter()
            .any(|n| n.leads.is_some() && self.follows_majority(n))
    }

    /// The read barrier: whether the leader and a majority are up and know of no newer term.
    fn follows_majority(&self, leader: &Node) -> bool {
        let agrees = |n: &&Node| n.is_up && n.term <= leader.term;
        leader.is_up && self.nodes.iter().filter(agrees).count() >= self.majority()
    }

    /// Returns the committed entries that this node may act on, if it is a leader whose first entry
    /// is committed.
    fn leader_entries(&self, at: usize) -> Option<Entries> {
        let node = &self.nodes[at];
        let committed = node.log.first(node.leads?);
        let has_own_entry = committed
            .last()
            .is_some_and(|entry| entry.term == node.term);
        (node.is_up && has_own_entry).then_some(committed)
    }

    /// Returns the transaction status that this node, as leader, may push to participants. The
    /// status is based only on entries that the node knows are committed.
    pub(crate) fn leader_status(&self, at: usize, planted: Planted) -> Option<Status> {
        self.leader_entries(at)
            .map(|committed| status(&committed, planted))
    }

    /// Returns the transaction status with which this node answers a participant's query. The
    /// status comes from the committed entries of a leader whose term is current for a majority and
    /// this node.
    pub(crate) fn answer(&self, at: usize, planted: Planted) -> Option<Status> {
        let node = &self.nodes[at];
        if !node.is_up {
            return None;
        }
        if planted == Planted::NoReadBarrier {
            return Some(status(&node.log, planted));
        }
        let leads = |l: &usize| {
            let leader = &self.nodes[*l];
            self.follows_majority(leader) && node.term <= leader.term
        };
        let mut leaders = (0..self.nodes.len()).filter(leads);
        leaders.find_map(|leader| self.leader_status(leader, planted))
    }

    /// Returns the commands that this node may propose as leader, given its committed entries. A
    /// log holds each command at most once, and an outdated proposal is refused when it is applied.
    pub(crate) fn proposals(&self, at: usize, all_yes: bool, planted: Planted) -> Vec<Command> {
        let Some(committed) = self.leader_entries(at) else {
            return Vec::new();
        };
        let node = &self.nodes[at];
        let revokes = planted == Planted::RevocablePreCommit;
        let mut proposals = match status(&committed, planted) {
            Status::Active => vec![Command::Prepare, Command::RollBack],
            Status::Preparing if all_yes => vec![Command::PreCommit, Command::RollBack],
            Status::Preparing if planted == Planted::NoExpiry => Vec::new(),
            Status::Preparing => vec![Command::RollBack],
            Status::PreCommitted if revokes => vec![Command::Commit, Command::RollBack],
            Status::PreCommitted => vec![Command::Commit],
            Status::Committing | Status::RollingBack => Vec::new(),
        };
        proposals.retain(|command| node.log.iter().all(|entry| entry.command != *command));
        proposals
    }

    pub(crate) fn propose(&mut self, at: usize, command: Command) {
        let node = &mut self.nodes[at];
        let term = node.term;
        node.log.push(Entry { term, command });
        self.advance_commit_index(at);
    }

    /// Whether `to` would accept the log of the leader `from`, and does not have it yet.
    pub(crate) fn can_replicate(&self, from: usize, to: usize) -> bool {
        let (leader, follower) = (&self.nodes[from], &self.nodes[to]);
        let reaches = from != to && leader.is_up && follower.is_up;
        let accepts = leader.leads.is_some() && follower.term <= leader.term;
        reaches && accepts && (follower.term, follower.log) != (leader.term, leader.log)
    }

    pub(crate) fn replicate(&mut self, from: usize, to: usize) {
        let (term, log) = (self.nodes[from].term, self.nodes[from].log);
        let follower = &mut self.nodes[to];
        (follower.term, follower.log, follower.leads) = (term, log, None);
        self.advance_commit_index(from);
    }

    /// Advances a leader's commit index to the last entry of its term that a majority in that term
    /// has.
    fn advance_commit_index(&mut self, at: usize) {
        let node = &self.nodes[at];
        let is_committed = |length: &usize| {
            let entries = node.log.first(*length);
            let holds = |n: &&Node| n.term == node.term && n.log.first(*length) == entries;
            let of_its_term = entries.last().is_some_and(|entry| entry.term == node.term);
            of_its_term && self.nodes.iter().filter(holds).count() >= self.majority()
        };
        let known = node.leads.unwrap_or(0);
        let committed = (known + 1..=node.log.len()).rev().find(is_committed);
        self.nodes[at].leads = Some(committed.unwrap_or(known));
    }

    /// Whether node `at` can be elected with the vote of `voter`. If `voter` is `at`, that one vote
    /// must be a majority.
    pub(crate) fn can_elect(&self, at: usize, voter: usize) -> bool {
        let (candidate, v) = (&self.nodes[at], &self.nodes[voter]);
        let length = |n: &Node| (n.log.last().map(|entry| entry.term), n.log.len());
        // A leader runs for election again only when a majority no longer follows it.
        let leads = candidate.leads.is_some() && self.follows_majority(candidate);
        let may_run = candidate.is_up && !leads;
        let votes = if at == voter { 1 } else { 2 };
        let enough = votes >= self.majority();
        may_run && v.is_up && enough && length(candidate) >= length(v)
    }

    /// Makes node `at` the leader of a new term. The former leader learns of the new term only if
    /// it is `voter`.
    pub(crate) fn elect(&mut self, at: usize, voter: usize) {
        let term = self.nodes[at].term.max(self.nodes[voter].term) + 1;
        (self.nodes[voter].term, self.nodes[voter].leads) = (term, None);
        (self.nodes[at].term, self.nodes[at].leads) = (term, Some(0));
        self.propose(at, Command::LeaderStart);
    }

    /// Returns the transaction's outcome according to each leader's committed entries.
    pub(crate) fn outcomes(&self, planted: Planted) -> impl Iterator<Item = Outcome> {
        let known = move |n: &Node| {
            n.leads
                .map(|committed| status(&n.log.first(committed), planted))
        };
        self.nodes.iter().filter_map(move |n| known(n)?.outcome())
    }

    pub(crate) fn crash(&mut self, at: usize) {
        (self.nodes[at].is_up, self.nodes[at].leads) = (false, None);
    }

    pub(crate) fn describe(&self, planted: Planted) -> String {
        let node = |(at, n): (usize, &Node)| {
            let role = match (n.is_up, n.leads) {
                (false, _) => "down",
                (true, None) => "follows",
                (true, Some(_)) => "leads",
            };
            let (status, term) = (status(&n.log, planted), n.term);
            format!(
                "coordinator {} {role}, term {term}, its log says {status:?}",
                at + 1
            )
        };
        let nodes: Vec<String> = self.nodes.iter().enumerate().map(node).collect();
        nodes.join("; ")
    }
}

impl Status {
    /// Returns the transaction's outcome, once it is certain.
    pub(crate) fn outcome(self) -> Option<Outcome> {
        match self {
            Self::Active | Self::Preparing => None,
            Self::PreCommitted | Self::Committing => Some(Outcome::Committed),
            Self::RollingBack => Some(Outcome::Aborted),
        }
    }
}
