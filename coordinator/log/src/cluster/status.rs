//! The cluster as one member sees it.

use std::time::Duration;

use super::Member;
use super::cut::ABSTAINS;
use super::view::View;
use super::wire::Hello;
use crate::clock::Stopwatch;

/// What a member is in its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It decides, with a majority.
    Leader,
    /// It has a vote.
    Follower,
    /// It gets the log, and has no vote yet.
    Learner,
    /// Its name is in the settings only.
    Outside,
}

/// One member.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct MemberStatus {
    /// Its name.
    pub name: String,
    /// What it is.
    pub role: Role,
    /// Whether it runs and answers. If not, only `problem` says more.
    pub is_present: bool,
    /// Where its clients connect.
    pub address: String,
    /// The version of its program.
    pub version: String,
    /// The last entry that it has applied.
    pub applied: u64,
    /// As [`Member::behind`].
    pub behind: Option<Duration>,
    /// What an operator should look at.
    pub problem: Option<String>,
}

/// When this member last had everything that was decided.
#[derive(Default)]
pub(super) struct Freshness {
    /// The leader had decided this entry at that time. It may not be applied here yet.
    awaited: Option<(u64, Stopwatch)>,
    current: Option<Stopwatch>,
}

impl Freshness {
    pub(super) fn leader_has_decided(&mut self, index: u64) {
        self.awaited
            .get_or_insert_with(|| (index, Stopwatch::start()));
    }
}

impl Member {
    /// How long ago this member had applied all that its leader had decided. `None`: not since its
    /// start.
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

    /// Whether other members vote, too.
    #[must_use]
    pub fn has_grown(&self) -> bool {
        !self.view().is_alone()
    }

    /// Whether enough voters answer to elect a leader.
    #[must_use]
    pub fn sees_majority(&self) -> bool {
        let present = self.present();
        self.view().is_majority(|id| present.contains_key(&id))
    }

    /// Where the clients of the leader connect, if it is another member and answers.
    #[must_use]
    pub fn leader_address(&self) -> Option<String> {
        let view = self.view();
        let leader = view.leader.filter(|id| *id != view.node)?;
        Some(self.present().remove(&leader)?.address)
    }

    /// All members, by name. While a node is replaced, its name is there twice.
    #[must_use]
    pub fn status(&self) -> Vec<MemberStatus> {
        let (view, own, roll) = (self.view(), self.hello(), self.0.roll.borrow().clone());
        let mut all = Vec::new();
        for name in self.names() {
            let heard = match roll.get(&name) {
                _ if name == own.name => Ok(&own),
                Some(Ok(heard)) => Ok(&heard.hello),
                Some(Err(problem)) => Err(problem.as_str()),
                None => Err("it has not been asked yet"),
            };
            let mut nodes: Vec<_> = view.called(&name).map(Some).collect();
            if nodes.is_empty() {
                nodes.push(None);
            }
            for node in nodes {
                let found = heard.and_then(|hello| is_there(hello, node, &own));
                let hello = found.cloned().unwrap_or_default();
                let problem = found.map_or_else(Some, |hello| difference(hello, &own));
                all.push(MemberStatus {
                    name: name.clone(),
                    role: role(&view, node),
                    is_present: found.is_ok(),
                    address: hello.address,
                    version: hello.version,
                    applied: hello.applied,
                    behind: hello.behind_ms.map(Duration::from_millis),
                    problem: problem.map(str::to_owned),
                });
            }
        }
        all
    }
}

fn role(view: &View, node: Option<u64>) -> Role {
    match node {
        None => Role::Outside,
        Some(_) if node == view.leader => Role::Leader,
        Some(id) if view.votes(id) => Role::Follower,
        Some(_) => Role::Learner,
    }
}

fn is_there<'a>(
    hello: &'a Hello,
    node: Option<u64>,
    own: &Hello,
) -> Result<&'a Hello, &'static str> {
    if !hello.is_running {
        Err("it is starting")
    } else if !hello.is_with(own) {
        Err("its data directory belongs to another cluster; start it with an empty one")
    } else if node.is_some_and(|id| id != hello.node) {
        Err("it has lost its data; the leader replaces it by the new node of this name")
    } else {
        Ok(hello)
    }
}

fn difference(hello: &Hello, own: &Hello) -> Option<&'static str> {
    if hello.is_cut {
        Some(ABSTAINS)
    } else if hello.level != own.level {
        Some("its version has other formats; upgrade all members")
    } else if hello.listed != own.listed {
        Some("its setting members differs")
    } else if hello.settings != own.settings {
        Some("its settings for retention or callbacks differ")
    } else {
        None
    }
}
