//! Summarizes whether a cluster has a leader or can elect one.

use accede_proto::v1::{ClusterMembers, cluster_member::Role};
use serde::Serialize;

use crate::{escape, text};

/// The prefix with which the daemon marks the `problem` text of a member without which no leader
/// can be elected. Clients match on this prefix, so it must not be reworded.
const NEEDED: &str = "it is needed to elect a leader";

/// Returns the `problem` to report for a member that an election waits for.
pub fn needed(problem: Option<&str>) -> String {
    problem.map_or_else(
        || NEEDED.to_owned(),
        |problem| format!("{NEEDED}: {problem}"),
    )
}

/// The cluster's voters as seen by one member.
#[derive(Debug, Serialize)]
pub struct Majority {
    seen_by: String,
    leader: Option<String>,
    voters: usize,
    voters_present: usize,
    needs_recovery: bool,
    /// The stopped members that are needed for an election.
    needs_start: Vec<String>,
    needs_upgrade: Vec<String>,
}

impl Majority {
    /// Counts the voters and how many of them are reachable.
    pub fn of(
        ClusterMembers {
            seen_by,
            members,
            needs_recovery,
            ..
        }: &ClusterMembers,
    ) -> Self {
        let voters = members
            .iter()
            .filter(|member| matches!(member.role(), Role::Leader | Role::Follower));
        let present = voters.clone().filter(|member| member.present);
        let leader = present.clone().find(|member| member.role() == Role::Leader);
        let needed = |is_present: bool| -> Vec<String> {
            let needed = members.iter().filter(|member| {
                member.present == is_present && member.problem().starts_with(NEEDED)
            });
            needed.map(|member| member.name.clone()).collect()
        };
        Self {
            needs_start: needed(false),
            needs_upgrade: needed(true),
            seen_by: seen_by.clone(),
            leader: leader.map(|member| member.name.clone()),
            voters: voters.count(),
            voters_present: present.count(),
            needs_recovery: *needs_recovery,
        }
    }

    /// Returns whether enough voters are reachable to decide anything.
    pub fn has_quorum(&self) -> bool {
        self.voters_present > self.voters / 2
    }

    /// Returns whether no member can be elected until an operator acts.
    pub fn is_blocked(&self) -> bool {
        self.needs_recovery
            || !self.has_quorum()
            || !self.needs_start.is_empty()
            || !self.needs_upgrade.is_empty()
    }

    /// Returns advice on how to unblock the election.
    fn remedy(&self) -> String {
        let first = match (&self.needs_start[..], &self.needs_upgrade[..]) {
            ([], []) => "Start the missing members with their data".to_owned(),
            ([], older) => format!("Upgrade {}", text::list(older)),
            ([one], _) => format!("{one} is needed: start it with its data"),
            (down, _) => format!("Start {} with their data", text::list(down)),
        };
        format!(
            "{}. If that is impossible, see `accede cluster recover --help`.",
            escape::line(&first)
        )
    }

    /// Describes how many voters are reachable and what that means for the cluster.
    pub fn verdict(&self) -> String {
        let Self {
            seen_by,
            voters,
            voters_present: present,
            ..
        } = self;
        let outlook = match (present.checked_sub(voters / 2 + 1), &self.leader) {
            _ if self.needs_recovery => {
                return "Too many voters have lost their data or the end of their log, so no leader can \
                        be elected. Unless the lost disks come back, only `accede cluster recover` \
                        helps: stop all members, and run it on the one with the highest APPLIED."
                    .to_owned();
            }
            _ if *voters == 0 => {
                return format!(
                    "{seen_by} has not joined a cluster yet. It needs a running leader whose \
                     members setting includes this name."
                );
            }
            (None, _) => format!(
                "There is no quorum: nothing can be decided here until more are reachable. {}",
                self.remedy()
            ),
            _ if self.is_blocked() => format!("None of them can be elected. {}", self.remedy()),
            (_, None) => "A leader election is in progress.".to_owned(),
            (Some(0), _) => "One more failure will stop the cluster.".to_owned(),
            (Some(spare), _) => format!("The cluster can tolerate losing {spare} of them."),
        };
        format!("{present} of {voters} voters are reachable from {seen_by}. {outlook}")
    }
}
