//! Summarizes whether a cluster has a quorum.

use accede_proto::v1::{ClusterMembers, cluster_member::Role};
use serde::Serialize;

/// The cluster's voters as seen by one member.
#[derive(Debug, Serialize)]
pub struct Majority {
    seen_by: String,
    leader: Option<String>,
    voters: usize,
    voters_present: usize,
    needs_recovery: bool,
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
            .filter(|one| matches!(one.role(), Role::Leader | Role::Follower));
        let present = voters.clone().filter(|one| one.present);
        let leader = present.clone().find(|one| one.role() == Role::Leader);
        Self {
            seen_by: seen_by.clone(),
            leader: leader.map(|one| one.name.clone()),
            voters: voters.count(),
            voters_present: present.count(),
            needs_recovery: *needs_recovery,
        }
    }

    /// Returns whether enough voters are reachable to decide anything.
    pub fn has_quorum(&self) -> bool {
        self.voters_present > self.voters / 2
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
                return "Most voters have lost their data, so no leader can be elected. Unless their \
                        disks come back, only `accede cluster recover` helps: stop all members, and \
                        run it on the one with the highest APPLIED."
                    .to_owned();
            }
            _ if *voters == 0 => {
                return format!(
                    "{seen_by} has not joined a cluster yet. It needs a running leader whose \
                     members setting includes this name."
                );
            }
            (None, _) => {
                "There is no quorum: nothing can be decided here until more are reachable."
                    .to_owned()
            }
            (_, None) => "A leader election is in progress.".to_owned(),
            (Some(0), _) => "One more failure will stop the cluster.".to_owned(),
            (Some(spare), _) => format!("The cluster can tolerate losing {spare} of them."),
        };
        format!("{present} of {voters} voters are reachable from {seen_by}. {outlook}")
    }
}
