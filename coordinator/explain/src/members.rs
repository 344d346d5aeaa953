//! Whether a cluster can decide.

use accede_proto::v1::{ClusterMembers, cluster_member::Role};
use serde::Serialize;

/// The voters as one member sees them.
#[derive(Debug, Serialize)]
pub struct Majority {
    seen_by: String,
    leader: Option<String>,
    voters: usize,
    voters_present: usize,
}

impl Majority {
    /// Counts them.
    pub fn of(
        ClusterMembers {
            seen_by, members, ..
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
        }
    }

    /// How many answer, and what follows from that.
    pub fn verdict(&self) -> String {
        let Self {
            seen_by,
            voters,
            voters_present: present,
            ..
        } = self;
        let outlook = match (present.checked_sub(voters / 2 + 1), &self.leader) {
            _ if *voters == 0 => {
                return format!(
                    "No leader has taken {seen_by} in yet. There must be one, with this name in its members."
                );
            }
            (None, _) => "That is no majority: nothing is decided here until more do.".to_owned(),
            (_, None) => "They are electing a leader.".to_owned(),
            (Some(0), _) => "The next failure stops the cluster.".to_owned(),
            (Some(spare), _) => format!("{spare} of them may fail."),
        };
        format!("{present} of {voters} voters answer {seen_by}. {outlook}")
    }
}
