//! Tracks which cluster the agent and each of its databases belong to.
//!
//! A database is bound to one cluster, so that a wrong address never puts it under two
//! coordinators. Only an operator can move it to another cluster. The agent follows once none of
//! its databases names the former cluster.

use std::{collections::HashMap, sync::Arc};

use accede_link::session::ClusterId;
use parking_lot::Mutex;
use uuid::Uuid;

use crate::error::Error;

#[derive(Default)]
pub(super) struct Clusters(Mutex<KnownCluster>);

#[derive(Default)]
struct KnownCluster {
    /// The cluster that the agent belongs to.
    ours: Option<ClusterId>,
    /// The cluster id that was stored in each resource's database at its last check.
    named: HashMap<Arc<str>, ClusterId>,
}

impl Clusters {
    pub(super) fn new(ours: Option<ClusterId>) -> Self {
        Self(Mutex::new(KnownCluster {
            ours,
            named: HashMap::new(),
        }))
    }

    /// The cluster to which the agent belongs, once that is known.
    pub(super) fn ours(&self) -> Option<ClusterId> {
        self.0.lock().ours
    }

    /// Records the cluster id that is stored in a resource's database. The first database that has
    /// one determines the agent's cluster.
    ///
    /// # Errors
    /// [`Error::OtherCluster`] if the database names a different cluster than the agent's.
    pub(super) fn admit(&self, resource: &Arc<str>, theirs: Option<Uuid>) -> Result<(), Error> {
        let mut known = self.0.lock();
        let Some(found) = theirs else {
            known.named.remove(resource);
            return Ok(());
        };
        let theirs = ClusterId::from_bytes(found.into_bytes());
        known.named.insert(Arc::clone(resource), theirs);
        let ours = *known.ours.get_or_insert(theirs);
        if theirs == ours {
            return Ok(());
        }
        Err(Error::OtherCluster {
            found,
            expected: Uuid::from_bytes(*ours.as_bytes()),
        })
    }

    /// Records that a coordinator of this cluster has accepted the agent's session.
    pub(super) fn join(&self, cluster: ClusterId) {
        self.0.lock().ours.get_or_insert(cluster);
    }

    /// Forgets the agent's cluster unless a database still belongs to it. Returns whether it did.
    pub(super) fn leave(&self) -> bool {
        let mut known = self.0.lock();
        let stays = known.named.values().any(|named| Some(*named) == known.ours);
        if !stays {
            known.ours = None;
        }
        !stays
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agent_leaves_cluster_once_no_database_belongs_to_it() {
        let clusters = Clusters::default();
        let [stock, order]: [Arc<str>; 2] = ["stock-db".into(), "order-db".into()];
        let [former, next] = [1, 2].map(|id| Some(Uuid::from_bytes([id; 16])));
        clusters
            .admit(&stock, former)
            .expect("the first database sets the cluster");
        clusters.admit(&order, former).expect("same cluster");
        assert!(!clusters.leave());
        clusters.admit(&stock, next).expect_err("different cluster");
        assert!(!clusters.leave(), "one database still names the cluster");
        // The second database is dropped and recreated.
        clusters
            .admit(&order, None)
            .expect("the database names no cluster");
        assert!(clusters.leave());
        assert_eq!(clusters.ours(), None);
        clusters
            .admit(&stock, next)
            .expect("this database sets the new cluster");
        clusters.join(ClusterId::from_bytes([3; 16]));
        assert_eq!(clusters.ours(), Some(ClusterId::from_bytes([2; 16])));
        clusters
            .admit(&order, former)
            .expect_err("the former cluster");
    }
}
