//! A member's view of its own log, independent of the Raft library's types.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::wire::{Answer, Mark, Request};

/// The open log of a member.
pub(crate) trait Replica: Send + Sync {
    fn view(&self) -> View;
    /// The last entry of the log.
    fn last(&self) -> Option<Mark>;
    /// Whether a start has cut the log, and it has not caught up with a leader since.
    fn is_cut(&self) -> bool;
    /// Ends that, durably.
    fn caught_up(&self) -> BoxFuture<'_, io::Result<()>>;
    /// How long the log write in progress has taken so far.
    fn flush_time_pending(&self) -> Duration;
    fn send_heartbeat(&self) -> BoxFuture<'_, io::Result<()>>;
    /// Raises the term immediately, without asking whether the election can be won.
    fn start_election(&self) -> BoxFuture<'_, io::Result<()>>;
    /// `snapshot` holds the pieces that came before a request to install them.
    fn answer(&self, request: Request, snapshot: Vec<u8>) -> BoxFuture<'_, io::Result<Answer>>;
    /// Returns when the change is decided.
    fn change(&self, change: Change) -> BoxFuture<'_, io::Result<()>>;
    fn transfer(&self, to: u64) -> BoxFuture<'_, io::Result<()>>;
}

/// A change of the members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Name(u64, String),
    /// A learner gets the log, and has no vote.
    AddLearner(u64, String),
    RemoveLearner(u64),
    /// In one step, during which both the old and the new voters must agree.
    Voters(BTreeSet<u64>),
}

#[derive(Clone, Debug, Default)]
pub(crate) struct View {
    pub(crate) node: u64,
    pub(crate) term: u64,
    /// This node only as long as a majority answers it.
    pub(crate) leader: Option<u64>,
    /// Voters and learners by the newest membership in the log.
    pub(crate) nodes: BTreeMap<u64, Node>,
    /// One set; while the voters change, the old and the new one.
    pub(crate) voters: Vec<BTreeSet<u64>>,
    /// The nodes of the newest membership that is known to be decided.
    pub(crate) decided: BTreeSet<u64>,
    /// The voters of that membership.
    pub(crate) decided_voters: Vec<BTreeSet<u64>>,
    /// This node has won its term, whether or not a majority still answers it.
    pub(crate) is_elected: bool,
    /// How long ago it sent the last request that a majority has confirmed.
    pub(crate) unconfirmed: Option<Duration>,
    pub(crate) has_log: bool,
    pub(crate) applied: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct Node {
    /// Empty for a node that has always run alone.
    pub(crate) name: String,
    /// How long ago it last answered this leader; `None`: never.
    pub(crate) silent: Option<Duration>,
}

impl View {
    pub(crate) fn leads(&self) -> bool {
        self.leader == Some(self.node)
    }

    pub(crate) fn votes(&self, node: u64) -> bool {
        self.voters.iter().any(|set| set.contains(&node))
    }

    /// Whether a node votes in every set of voters that may still be in effect. Until a change is
    /// committed, an election also needs a quorum of the old set, so a new voter adds no safety.
    pub(crate) fn has_committed_vote(&self, node: u64) -> bool {
        let mut sets = self.voters.iter().chain(&self.decided_voters);
        !self.decided_voters.is_empty() && sets.all(|set| set.contains(&node))
    }

    /// Whether this node is the only voter.
    pub(crate) fn is_alone(&self) -> bool {
        self.votes(self.node) && self.voters.iter().flatten().all(|id| *id == self.node)
    }

    pub(crate) fn is_majority(&self, counts: impl Fn(u64) -> bool) -> bool {
        !self.voters.is_empty() && self.voters.iter().all(|set| is_majority(set, &counts))
    }

    pub(crate) fn called(&self, name: &str) -> impl Iterator<Item = u64> {
        let called = self.nodes.iter().filter(move |(_, node)| node.name == name);
        called.map(|(id, _)| *id)
    }

    pub(crate) fn voter_called(&self, name: &str) -> Option<u64> {
        self.called(name).find(|id| self.votes(*id))
    }

    /// Whether this log can run under that name, or alone without one.
    pub(crate) fn fits(&self, name: Option<&str>) -> Result<(), String> {
        match (name, self.nodes.get(&self.node)) {
            _ if self.is_alone() => Ok(()),
            (None, _) => Err(
                "it belongs to a cluster member, but the members setting is empty. Restore \
                 the previous name and members settings. If the other members are permanently \
                 lost, see `accede cluster recover --help`"
                    .to_owned(),
            ),
            (Some(name), Some(own)) if own.name != name => Err(format!(
                "it belongs to the member {}, but this member is named {name}. Correct the \
                 name setting, or start with an empty directory; a new member gets its data \
                 from the leader",
                own.name
            )),
            _ => Ok(()),
        }
    }
}

pub(super) fn is_majority(voters: &BTreeSet<u64>, counts: impl Fn(u64) -> bool) -> bool {
    voters.iter().filter(|id| counts(**id)).count() > voters.len() / 2
}
