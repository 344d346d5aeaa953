//! Formats the output of `accede cluster status`.

use accede_explain::{escape, instances::Instances, members::Majority};
use accede_proto::v1::{ClusterMember, ClusterMembers};
use serde::Serialize;
use tonic::Response;

use crate::{
    output::{Output, trimmed},
    text,
};

#[derive(Serialize)]
pub(crate) struct MembersView {
    #[serde(flatten)]
    majority: Majority,
    #[serde(skip_serializing_if = "Option::is_none")]
    store: Option<String>,
    #[serde(skip)]
    instances: Option<Instances>,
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

impl From<Response<ClusterMembers>> for MembersView {
    fn from(response: Response<ClusterMembers>) -> Self {
        let instances = Instances::of(&response);
        let all = response.into_inner();
        Self {
            store: instances.as_ref().map(|all| all.store().to_owned()),
            instances,
            majority: Majority::of(&all),
            members: all.members.into_iter().map(MemberView::from).collect(),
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
    /// Returns why the cluster cannot decide anything until an operator acts, or `None` if it can.
    pub(crate) fn failure(&self) -> Option<&'static str> {
        if let Some(instances) = &self.instances {
            return instances.is_blocked().then_some("no instance can serve");
        }
        let is_blocked = !self.members.is_empty() && self.majority.is_blocked();
        is_blocked.then(|| {
            if self.majority.has_quorum() {
                "the cluster cannot elect a leader"
            } else {
                "the cluster has no quorum"
            }
        })
    }

    pub(crate) fn to_text(&self, output: Output) -> String {
        if self.members.is_empty() {
            return "This coordinator is a single node: the members setting is empty.".to_owned();
        }
        let (kind, absent, verdict) = match &self.instances {
            Some(instances) => ("INSTANCE", "stopped", instances.verdict()),
            None => ("MEMBER", "missing", self.majority.verdict()),
        };
        let mut table = output.table(&[kind, "ROLE", "VERSION", "APPLIED", "BEHIND", "CLIENTS"]);
        let mut problems = String::new();
        for member in &self.members {
            let name = &member.name;
            let behind = member.behind_ms.map_or("-".to_owned(), text::duration);
            let applied = member.applied_index.to_string();
            if member.present {
                table.add_row([
                    name,
                    &member.role,
                    &member.version,
                    &applied,
                    &behind,
                    &member.address,
                ])
            } else {
                table.add_row([name, absent])
            };
            problems.extend(
                member
                    .problem
                    .iter()
                    .map(|why| format!("\n{}", escape::line(&format!("{name}: {why}")))),
            );
        }
        format!("{}\n\n{verdict}{problems}", trimmed(&table))
    }
}
