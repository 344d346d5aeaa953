//! A member's view of its own log, independent of the Raft library's types.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::wire::{Mark, Request, Response};

/// The operations that a member performs on its open log.
pub(crate) trait Replica: Send + Sync {
    fn view(&self) -> View;
    /// Returns the position of the log's last entry.
    fn last(&self) -> Option<Mark>;
    /// Returns whether the log was truncated at startup and has not caught up with a leader since.
    fn is_truncated(&self) -> bool;
    /// Durably clears the flag that marks the log as truncated.
    fn caught_up(&self) -> BoxFuture<'_, io::Result<()>>;
    /// How long the log write in progress has taken so far.
    fn flush_time_pending(&self) -> Duration;
    fn send_heartbeat(&self) -> BoxFuture<'_, io::Result<()>>;
    /// Raises the term immediately, without asking whether the election can be won.
    fn start_election(&self) -> BoxFuture<'_, io::Result<()>>;
    /// Handles a peer's request. For an install request, `snapshot` holds the chunks received
    /// before it.
    fn handle_request(
        &self,
        request: Request,
        snapshot: Vec<u8>,
    ) -> BoxFuture<'_, io::Result<Response>>;
    /// Changes the membership, and returns once the change is committed.
    fn change(&self, change: Change) -> BoxFuture<'_, io::Result<()>>;
    fn transfer(&self, to: u64) -> BoxFuture<'_, io::Result<()>>;
}

/// A membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Name(u64, String),
    /// Adds a learner, which replicates the log but does not vote.
    AddLearner(u64, String),
    RemoveLearner(u64),
    /// Replaces the voters by joint consensus, which needs a quorum of both the old and the new
    /// set.
    Voters(BTreeSet<u64>),
}

#[derive(Clone, Debug, Default)]
pub(crate) struct View {
    pub(crate) node: u64,
    pub(crate) term: u64,
    /// The current leader. This is the node itself only while a majority responds to it.
    pub(crate) leader: Option<u64>,
    /// The voters and learners in the log's newest membership.
    pub(crate) nodes: BTreeMap<u64, Node>,
    /// The set of voters, or the old and the new set during a change.
    pub(crate) voters: Vec<BTreeSet<u64>>,
    /// The nodes in the newest membership that is known to be committed.
    pub(crate) committed_nodes: BTreeSet<u64>,
    /// The voter sets in the newest membership that is known to be committed.
    pub(crate) committed_voters: Vec<BTreeSet<u64>>,
    /// This node won the election for its term, whether or not a majority still responds to it.
    pub(crate) is_elected: bool,
    /// How long ago this leader sent the last request that a majority acknowledged.
    pub(crate) since_quorum_ack: Option<Duration>,
    pub(crate) has_log: bool,
    pub(crate) applied: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct Node {
    /// The member's name, or an empty string for a node that has always run alone.
    pub(crate) name: String,
    /// How long ago the node last responded to this leader, or `None` if it never has.
    pub(crate) since_last_ack: Option<Duration>,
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
        let mut sets = self.voters.iter().chain(&self.committed_voters);
        !self.committed_voters.is_empty() && sets.all(|set| set.contains(&node))
    }

    /// Whether this node is the only voter.
    pub(crate) fn is_alone(&self) -> bool {
        self.votes(self.node) && self.voters.iter().flatten().all(|id| *id == self.node)
    }

    pub(crate) fn is_majority(&self, counts: impl Fn(u64) -> bool) -> bool {
        !self.voters.is_empty() && self.voters.iter().all(|set| is_majority(set, &counts))
    }

    pub(crate) fn nodes_named(&self, name: &str) -> impl Iterator<Item = u64> {
        let matching = self.nodes.iter().filter(move |(_, node)| node.name == name);
        matching.map(|(id, _)| *id)
    }

    pub(crate) fn voter_named(&self, name: &str) -> Option<u64> {
        self.nodes_named(name).find(|id| self.votes(*id))
    }

    /// Checks that this log may run as the named member, or as a single node if `name` is `None`.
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
