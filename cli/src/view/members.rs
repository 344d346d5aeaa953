//! The members of a cluster.

use accede_proto::v1::{ClusterMember, ClusterMembers, cluster_member::Role};
use serde::Serialize;

use crate::{
    output::{Output, trimmed},
    text,
};

#[derive(Serialize)]
pub(crate) struct MembersView {
    seen_by: String,
    leader: Option<String>,
    voters: usize,
    voters_present: usize,
    members: Vec<MemberView>,
}

#[derive(Serialize)]
struct MemberView {
    name: String,
    role: String,
    present: bool,
    address: String,
    version: String,
    applied_index: u64,
    behind_ms: Option<u64>,
    problem: Option<String>,
}

impl From<ClusterMembers> for MembersView {
    fn from(
        ClusterMembers {
            seen_by, members, ..
        }: ClusterMembers,
    ) -> Self {
        let voters = members
            .iter()
            .filter(|one| matches!(one.role(), Role::Leader | Role::Follower));
        let present = voters.clone().filter(|one| one.present);
        let leader = present.clone().find(|one| one.role() == Role::Leader);
        Self {
            seen_by,
            leader: leader.map(|one| one.name.clone()),
            voters: voters.count(),
            voters_present: present.count(),
            members: members.into_iter().map(MemberView::from).collect(),
        }
    }
}

impl From<ClusterMember> for MemberView {
    fn from(member: ClusterMember) -> Self {
        Self {
            role: member.role().as_str_name().to_lowercase(),
            name: member.name,
            present: member.present,
            address: member.address,
            version: member.version,
            applied_index: member.applied_index,
            behind_ms: member.behind_ms,
            problem: member.problem,
        }
    }
}

impl MembersView {
    pub(crate) fn to_text(&self, output: Output) -> String {
        if self.members.is_empty() {
            return "This coordinator runs alone: its setting members is empty.".to_owned();
        }
        let mut table =
            output.table(&["MEMBER", "ROLE", "VERSION", "APPLIED", "BEHIND", "CLIENTS"]);
        let mut problems = String::new();
        for member in &self.members {
            let name = &member.name;
            let behind = member.behind_ms.map_or("-".to_owned(), text::duration);
            let applied = member.applied_index.to_string();
            match member.present {
                true => table.add_row([
                    name,
                    &member.role,
                    &member.version,
                    &applied,
                    &behind,
                    &member.address,
                ]),
                false => table.add_row([name, "missing"]),
            };
            problems.extend(member.problem.iter().map(|why| format!("\n{name}: {why}")));
        }
        format!("{}\n\n{}{problems}", trimmed(&table), self.verdict())
    }

    fn verdict(&self) -> String {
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
