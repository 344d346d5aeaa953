//! Summarizes the instances of a coordinator whose log is in a database. They need no quorum: any
//! one of them can serve.

use accede_proto::v1::{ClusterMembers, CoordinatorStatus, cluster_member::Role};
use tonic::Response;

use crate::{escape, text};

/// In the response to `ListMembers`: the URL of the database that holds the log, without its
/// password. Absent if the log is in data directories.
pub const STORE_HEADER: &str = "accede-store";

/// Returns whether the status comes from an instance, whose `data_dir` is the URL of its store.
pub fn is_on_store(status: &CoordinatorStatus) -> bool {
    status.data_dir.contains("://")
}

/// The instances as seen by one of them.
#[derive(Debug)]
pub struct Instances {
    store: String,
    leader: Option<String>,
    /// The running instances other than the leader.
    standbys: u64,
    has_problem: bool,
}

impl Instances {
    /// Returns `None` if the response comes from a single node or a member of a Raft cluster.
    pub fn of(response: &Response<ClusterMembers>) -> Option<Self> {
        let store = response.metadata().get(STORE_HEADER)?;
        let running = response.get_ref().members.iter().filter(|one| one.present);
        let leader = running.clone().find(|one| one.role() == Role::Leader);
        Some(Self {
            store: String::from_utf8_lossy(store.as_bytes()).into_owned(),
            leader: leader.map(|one| one.name.clone()),
            standbys: running
                .clone()
                .filter(|one| one.role() != Role::Leader)
                .count() as u64,
            has_problem: running.clone().any(|one| one.problem.is_some()),
        })
    }

    /// The URL of the database, without its password.
    pub fn store(&self) -> &str {
        &self.store
    }

    /// Returns whether there is no leader, for a reason that an instance reports.
    pub fn is_blocked(&self) -> bool {
        self.leader.is_none() && self.has_problem
    }

    /// Says where the log is, and which instance serves.
    pub fn verdict(&self) -> String {
        let outlook = match (&self.leader, self.standbys) {
            _ if self.is_blocked() => "There is no leader, so nothing can be decided.".to_owned(),
            (None, _) => "An instance is about to take over.".to_owned(),
            (Some(leader), 0) => format!("{leader} is the leader, without a standby."),
            (Some(leader), standbys) => {
                format!(
                    "{leader} is the leader, with {}.",
                    text::count(standbys, "standby")
                )
            }
        };
        escape::line(&format!("The log is in {}. {outlook}", self.store)).into_owned()
    }
}

#[cfg(test)]
mod tests {
    use accede_proto::v1::ClusterMember;

    use super::*;

    fn response(all: &[(Role, Option<&str>)]) -> Response<ClusterMembers> {
        let members = all
            .iter()
            .zip('a'..)
            .map(|((role, problem), name)| ClusterMember {
                name: name.to_string(),
                role: (*role).into(),
                present: *role != Role::Outside,
                problem: problem.map(str::to_owned),
                ..ClusterMember::default()
            });
        Response::new(ClusterMembers {
            members: members.collect(),
            ..ClusterMembers::default()
        })
    }

    #[test]
    fn instances_are_blocked_only_by_a_problem_without_a_leader() {
        let (leader, standby) = ((Role::Leader, None), (Role::Follower, None));
        let (gone, troubled) = (
            (Role::Outside, Some("gone")),
            (Role::Follower, Some("down")),
        );
        for (all, outlook, is_blocked) in [
            (
                &[leader, gone, gone][..],
                "a is the leader, without a standby.",
                false,
            ),
            (
                &[troubled, leader],
                "b is the leader, with 1 standby.",
                false,
            ),
            (
                &[leader, standby, standby],
                "a is the leader, with 2 standbys.",
                false,
            ),
            (
                &[gone, standby],
                "An instance is about to take over.",
                false,
            ),
            (
                &[troubled],
                "There is no leader, so nothing can be decided.",
                true,
            ),
        ] {
            let mut response = response(all);
            assert!(Instances::of(&response).is_none());
            let store = "postgres://db/a".parse().unwrap();
            response.metadata_mut().insert(STORE_HEADER, store);
            let instances = Instances::of(&response).unwrap();
            let verdict = format!("The log is in postgres://db/a. {outlook}");
            assert_eq!(instances.verdict(), verdict);
            assert_eq!(instances.is_blocked(), is_blocked, "{outlook}");
        }
    }
}
