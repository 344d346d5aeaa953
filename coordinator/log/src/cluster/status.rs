//! The cluster's status as seen by one member.

use std::time::Duration;

use super::Member;
use super::electability::{Electability, electability};
use super::election::leader_in;
use super::probe::reachable_among;
use super::truncation::VOTING_RESTRICTED;
use super::view::View;
use super::wire::Hello;
use crate::clock::Stopwatch;

const DISK_HANG_PROBLEM: &str = "a write to its log does not finish; check its disk";

/// A member's role in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Commits entries with a quorum.
    Leader,
    /// Replicates the log and votes.
    Follower,
    /// Replicates the log but does not vote yet, or is gaining or losing its vote.
    Learner,
    /// Listed in the settings but not part of the cluster.
    Outside,
}

/// The status of one member.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct MemberStatus {
    /// The member's name.
    pub name: String,
    /// The member's role.
    pub role: Role,
    /// Whether the member is running and reachable. If not, only `problem` has further details.
    pub is_present: bool,
    /// The address that clients connect to.
    pub address: String,
    /// The software version.
    pub version: String,
    /// The index of the last applied entry.
    pub applied: u64,
    /// How long ago the member was last caught up with the leader; see [`Member::behind`].
    pub behind: Option<Duration>,
    /// A problem that needs an operator's attention.
    pub problem: Option<String>,
    /// Whether no leader can be elected until this member is started, or upgraded if it is already
    /// running.
    pub is_needed: bool,
}

/// The status of all members at one moment.
#[derive(Clone, Debug, Default)]
pub struct ClusterStatus {
    /// The members, sorted by name.
    pub members: Vec<MemberStatus>,
    /// Whether there can be no leader until an operator recovers the log.
    pub needs_recovery: bool,
}

/// The current leader, when it is another member.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leader {
    /// The leader's name, which other members use to connect to it.
    pub name: String,
    /// The address that clients connect to.
    pub address: String,
}

/// Tracks when this member last had all committed entries.
#[derive(Default)]
pub(super) struct Freshness {
    /// An index that the leader had committed, and when this member learned of it. The entry may
    /// not be applied here yet.
    awaited: Option<(u64, Stopwatch)>,
    current: Option<Stopwatch>,
}

impl Freshness {
    pub(super) fn record_leader_commit(&mut self, index: u64) {
        self.awaited
            .get_or_insert_with(|| (index, Stopwatch::start()));
    }
}

impl Member {
    /// Returns how long ago this member was last caught up with its leader, or `None` if it has not
    /// been since it started.
    #[must_use]
    pub fn behind(&self) -> Option<Duration> {
        let view = self.view();
        let mut freshness = self.0.freshness.lock();
        if view.leads() {
            freshness.current = Some(Stopwatch::start());
        } else if let Some((_, at)) = freshness
            .awaited
            .take_if(|(index, _)| *index <= view.applied)
        {
            freshness.current = Some(at);
        }
        freshness.current.map(Stopwatch::elapsed)
    }

    /// Returns whether the cluster has other voters.
    #[must_use]
    pub fn has_grown(&self) -> bool {
        !self.view().is_alone()
    }

    /// Returns whether enough voters are reachable to elect a leader.
    #[must_use]
    pub fn sees_majority(&self) -> bool {
        let reachable = self.reachable();
        self.view().is_majority(|id| reachable.contains_key(&id))
    }

    /// Returns the leader, if it is another member and is reachable.
    #[must_use]
    pub fn leader(&self) -> Option<Leader> {
        let (view, mut reachable) = (self.view(), self.reachable());
        // Prefer a leader that the probes show in a later term, because this member cannot record a
        // new term while its disk hangs.
        let newer = leader_in(&view, &reachable).filter(|hello| hello.term > view.term);
        let leader = newer.map(|hello| hello.node).or(view.leader);
        let hello = reachable.remove(&leader.filter(|id| *id != view.node)?)?;
        Some(Leader {
            name: hello.name,
            address: hello.address,
        })
    }

    /// Returns the leader's client address, if the leader is another member and is reachable.
    #[must_use]
    pub fn leader_address(&self) -> Option<String> {
        self.leader().map(|leader| leader.address)
    }

    /// Returns why the cluster cannot count on this member's vote, if it cannot. Another member must
    /// not be stopped meanwhile.
    #[must_use]
    pub fn lacks_vote(&self) -> Option<&'static str> {
        let (view, own) = (self.view(), self.hello());
        if !view.has_committed_vote(view.node) {
            Some("it is not a voter yet")
        } else if own.disk_hangs {
            Some(DISK_HANG_PROBLEM)
        } else {
            own.is_truncated.then_some(VOTING_RESTRICTED)
        }
    }

    /// Returns whether so many voters have lost all or part of their log that no leader can ever be elected.
    #[must_use]
    pub fn needs_recovery(&self) -> bool {
        any_needs_recovery(&self.hello(), &self.reachable_peers())
    }

    /// Sets a notice about this member that every member shows in the cluster status, in addition
    /// to the log's own problems.
    pub fn set_notice(&self, notice: Option<String>) {
        *self.0.notice.lock() = notice;
    }

    /// Returns all members, sorted by name. A name appears twice while its node is being replaced.
    #[must_use]
    pub fn status(&self) -> Vec<MemberStatus> {
        self.cluster_status().members
    }

    /// Returns [`Self::status`] and [`Self::needs_recovery`] as of the same moment.
    #[must_use]
    pub fn cluster_status(&self) -> ClusterStatus {
        let (view, own, probes) = (self.view(), self.hello(), self.0.probes.borrow().clone());
        // Roles and presence come from the same probes, so that they agree.
        let answered = probes.values().flatten();
        let peers: Vec<Hello> = answered.map(|probed| probed.hello.clone()).collect();
        let can_replace = !any_needs_recovery(&own, &peers);
        let reachable = reachable_among(&own, peers.clone());
        let leader = leader_in(&view, &reachable).map(|hello| hello.node);
        // The probes may not show a new leader yet, so fall back to Raft's view. A probe from the
        // current term takes precedence, because it shows whether the leader has stepped down.
        let is_unprobed = |id: &u64| reachable.get(id).is_none_or(|hello| hello.term < view.term);
        let leader = leader.or(view.leader.filter(|id| can_replace && is_unprobed(id)));
        let electability = electability(&view, &reachable, &own, &peers);
        let is_needed =
            |id| matches!(&electability, Electability::Needs(voters) if voters.contains(&id));
        let mut all = Vec::new();
        for name in self.names() {
            let probed = match probes.get(&name) {
                _ if name == own.name => Ok(&own),
                Some(Ok(probed)) => Ok(&probed.hello),
                Some(Err(problem)) => Err(problem.as_str()),
                None => Err("it has not been probed yet"),
            };
            let mut nodes: Vec<_> = view.nodes_named(&name).map(Some).collect();
            if nodes.is_empty() {
                nodes.push(None);
            }
            for node in nodes {
                let found = probed.and_then(|hello| check_presence(hello, node, &own, can_replace));
                let hello = found.cloned().unwrap_or_default();
                let problem = found.map_or_else(Some, |hello| find_problem(hello, &own));
                all.push(MemberStatus {
                    name: name.clone(),
                    role: role(&view, node, leader),
                    is_present: found.is_ok(),
                    address: hello.address,
                    version: hello.version,
                    applied: hello.applied,
                    behind: hello.behind_ms.map(Duration::from_millis),
                    problem: problem.map(str::to_owned),
                    is_needed: can_replace && node.is_some_and(is_needed),
                });
            }
        }
        ClusterStatus {
            members: all,
            needs_recovery: !can_replace,
        }
    }
}

fn any_needs_recovery(own: &Hello, peers: &[Hello]) -> bool {
    let says_so =
        |hello: &Hello| hello.needs_recovery && (!own.has_log || hello.has_same_lineage(own));
    own.needs_recovery || peers.iter().any(says_so)
}

fn role(view: &View, node: Option<u64>, leader: Option<u64>) -> Role {
    match node {
        None => Role::Outside,
        Some(_) if node == leader => Role::Leader,
        Some(id) if view.has_committed_vote(id) => Role::Follower,
        Some(_) => Role::Learner,
    }
}

fn check_presence<'a>(
    hello: &'a Hello,
    node: Option<u64>,
    own: &Hello,
    can_replace: bool,
) -> Result<&'a Hello, &'static str> {
    if !hello.is_running {
        Err("it is starting")
    } else if !hello.has_same_lineage(own) {
        Err("its data directory belongs to another cluster; start it with an empty one")
    } else if node.is_some_and(|id| id != hello.node) {
        Err(if can_replace {
            "it has lost its data; the leader will replace it with the new node of the same name"
        } else {
            "it has lost its data"
        })
    } else {
        Ok(hello)
    }
}

fn find_problem<'a>(hello: &'a Hello, own: &Hello) -> Option<&'a str> {
    if hello.disk_hangs {
        Some(DISK_HANG_PROBLEM)
    } else if hello.notice.is_some() {
        hello.notice.as_deref()
    } else if hello.is_truncated {
        Some(VOTING_RESTRICTED)
    } else if hello.level != own.level {
        Some("its version uses different data formats; upgrade all members")
    } else if hello.listed != own.listed {
        Some("its members setting differs")
    } else if hello.settings != own.settings {
        Some("its retention or callback settings differ")
    } else {
        None
    }
}
