//! What the daemon needs to know about the other daemons that share its log, wherever that log is.

use std::time::Duration;

use accede_log::{
    cluster::{ClusterStatus, Leader, Member, MemberStatus, Role},
    rows::{Instance, Trouble},
};

use super::name::MemberName;
use crate::access::PeerCertificate;

/// This daemon's place among the others. Clones refer to the same daemon.
#[derive(Clone)]
pub(crate) enum Peers {
    /// Each member has a copy of the log.
    Raft(Member),
    /// All instances use the log in one database.
    Store(Instance),
}

/// Evaluates an expression that is the same for both logs.
macro_rules! either {
    ($peers:expr, $own:ident => $body:expr) => {
        match $peers {
            Peers::Raft($own) => $body,
            Peers::Store($own) => $body,
        }
    };
}

impl Peers {
    pub(crate) fn name(&self) -> &str {
        either!(self, own => own.name())
    }

    /// The address that this daemon's clients connect to.
    pub(crate) fn address(&self) -> &str {
        either!(self, own => own.address())
    }

    /// The leader, if it is another daemon that this one can reach.
    pub(crate) fn leader(&self) -> Option<Leader> {
        either!(self, own => own.leader())
    }

    /// Whether the leader may have died. Clients that are sent to a dead leader back off, and return
    /// long after the takeover. A member's probes notice that by themselves.
    pub(super) fn is_leader_late(&self) -> bool {
        matches!(self, Self::Store(instance) if instance.is_leader_late())
    }

    /// How long ago this daemon last had the whole log.
    pub(crate) fn behind(&self) -> Option<Duration> {
        either!(self, own => own.behind())
    }

    pub(crate) async fn hand_over(&self, to: Option<&str>) -> Result<String, String> {
        either!(self, own => own.hand_over(to).await)
    }

    pub(super) fn set_notice(&self, notice: Option<String>) {
        either!(self, own => own.set_notice(notice));
    }

    pub(crate) fn stop(&self) {
        either!(self, own => own.stop());
    }

    pub(super) async fn stopped(&self) {
        either!(self, own => own.stopped().await);
    }

    /// The Raft member, for what only a Raft cluster has.
    pub(crate) fn member(&self) -> Option<&Member> {
        match self {
            Self::Raft(member) => Some(member),
            Self::Store(_) => None,
        }
    }

    /// What keeps an instance on a store from serving.
    pub(crate) fn trouble(&self) -> Option<Trouble> {
        match self {
            Self::Raft(_) => None,
            Self::Store(instance) => instance.trouble(),
        }
    }

    /// Tells the others that this daemon is shutting down.
    pub(crate) fn leave(&self) {
        if let Self::Store(instance) = self {
            instance.leave();
        }
    }

    /// All daemons, including this one, sorted by name.
    pub(crate) fn status(&self) -> Vec<MemberStatus> {
        self.cluster_status().members
    }

    pub(crate) fn cluster_status(&self) -> ClusterStatus {
        let instance = match self {
            Self::Raft(member) => return member.cluster_status(),
            Self::Store(instance) => instance,
        };
        let (trouble, mut all) = instance.trouble_and_status();
        // Without the database, this instance cannot tell whether the others are running.
        if matches!(trouble, Some(Trouble::Unavailable(_))) {
            all.retain(|one| one.is_present);
        }
        // Nothing waits for an instance that is gone, so nobody may count it as a missing voter.
        for gone in all.iter_mut().filter(|one| !one.is_present) {
            gone.role = Role::Outside;
        }
        ClusterStatus {
            members: all,
            needs_recovery: trouble == Some(Trouble::NeedsRecovery),
        }
    }

    /// The daemons that can lead: the voters, or the running instances.
    pub(crate) fn candidates(&self) -> impl Iterator<Item = MemberStatus> {
        let all = self.status().into_iter();
        all.filter(|one| matches!(one.role, Role::Leader | Role::Follower))
    }

    /// Returns the number of candidates, and how many of them respond.
    pub(crate) fn voters(&self) -> (usize, usize) {
        self.candidates().fold((0, 0), |(all, present), one| {
            (all + 1, present + usize::from(one.is_present))
        })
    }

    /// Whether it is worth waiting for a leader.
    pub(super) fn expects_leader(&self) -> bool {
        match self {
            Self::Raft(member) => member.sees_majority(),
            Self::Store(instance) => instance.trouble().is_none(),
        }
    }

    /// Whether a committed entry would be on a single member's disk.
    pub(crate) fn is_sole_copy(&self) -> bool {
        self.member().is_some_and(|member| !member.has_grown())
    }

    /// Why the log is not open yet, if that is known.
    pub(crate) fn waits_for(&self) -> Option<String> {
        match self {
            Self::Raft(member) => member.waits_for(),
            Self::Store(instance) => instance.trouble().map(|trouble| trouble.to_string()),
        }
    }

    /// Why the others cannot count on this daemon, even if it has a leader.
    pub(crate) fn obstacle(&self) -> Option<String> {
        match self {
            Self::Raft(member) => member.lacks_vote().map(str::to_owned),
            Self::Store(_) => self.waits_for(),
        }
    }

    /// Whether a certificate is that of a member or an instance. The name of an instance is an
    /// address that changes, so its certificate is for the host that it advertises.
    pub(crate) fn includes(&self, certificate: &PeerCertificate) -> bool {
        match self {
            Self::Raft(member) => {
                (member.names().iter()).any(|name| certificate.is_valid_for(name))
            }
            // Nobody forwards calls to it, and its address need not be in its own certificate.
            Self::Store(instance) if instance.is_isolated() => false,
            Self::Store(instance) => {
                let is_for = |address: &str| certificate.is_valid_for(authority(address));
                is_for(instance.address()) || self.candidates().any(|one| is_for(&one.address))
            }
        }
    }

    /// Where the leader takes forwarded calls, and the name that its certificate must have.
    pub(super) fn endpoint(&self, leader: &Leader) -> Result<MemberName, String> {
        let mut endpoint: MemberName = leader.name.parse()?;
        if let Self::Store(_) = self {
            endpoint.certified = authority(&leader.address).parse::<MemberName>()?.certified;
        }
        Ok(endpoint)
    }
}

/// The host and port of a client address.
fn authority(address: &str) -> &str {
    address.split_once("://").unwrap_or_default().1
}
