//! Adds members to the cluster, one step at a time.
//!
//! The leader derives each step from the log and the probe results, so a new leader resumes where
//! the previous one stopped.

use std::collections::BTreeSet;
use std::io;

use super::Member;
use super::limits::{ANSWER, LOOK, REPLACE_AFTER};
use super::probe::Reachable;
use super::view::{Change, View, is_majority};
use super::wire;

impl Member {
    pub(super) async fn reconcile_membership(self) {
        loop {
            tokio::time::sleep(LOOK).await;
            let _one_at_a_time = self.0.changing.lock().await;
            let (view, reachable) = (self.view(), self.reachable());
            let replacing = self.0.replacing.lock().clone();
            if view.leads()
                && let Some(change) = next_change(&view, &reachable, replacing.as_ref())
                && let Err(error) = self.change(&view, change).await
            {
                tracing::debug!(%error, "could not change the membership; will retry");
            }
        }
    }

    pub(super) async fn change(&self, view: &View, change: Change) -> io::Result<()> {
        wire::within(ANSWER, self.replica()?.change(change.clone())).await?;
        let name = |id: &u64| view.nodes.get(id).map_or("", |node| &node.name);
        match change {
            Change::Name(..) => {}
            Change::AddLearner(_, member) => {
                tracing::info!(member, "replicating the log to a new member")
            }
            Change::RemoveLearner(id) => tracing::info!(member = name(&id), "removed a learner"),
            Change::Voters(ids) => {
                let voters: BTreeSet<_> = ids.iter().map(name).collect();
                tracing::info!(?voters, "the voters have changed");
            }
        }
        Ok(())
    }
}

fn next_change(
    view: &View,
    reachable: &Reachable,
    replacing: Option<&(u64, String)>,
) -> Option<Change> {
    let voters = view.voters.last()?;
    if view.voters.len() > 1 {
        return Some(Change::Voters(voters.clone()));
    }
    let own = reachable.get(&view.node)?;
    if view.nodes.get(&view.node)?.name != own.name {
        return Some(Change::Name(view.node, own.name.clone()));
    }
    let mut unknown_nodes = reachable
        .values()
        .filter(|hello| !view.nodes.contains_key(&hello.node));
    // An unknown node that has log entries is a removed member, and is not added again.
    if let Some(new) = unknown_nodes.find(|hello| !hello.has_log) {
        return Some(
            match view.nodes_named(&new.name).find(|id| !view.votes(*id)) {
                Some(former) => Change::RemoveLearner(former),
                None => Change::AddLearner(new.node, new.name.clone()),
            },
        );
    }
    let learners = view.nodes.keys().filter(|id| !view.votes(**id));
    let ready = learners
        .filter_map(|id| reachable.get(id))
        .filter(|hello| hello.has_caught_up());
    let (mut next, mut additional) = (voters.clone(), Vec::new());
    for learner in ready {
        let is_gone = |id: &u64| {
            view.nodes[id]
                .since_last_ack
                .is_none_or(|time| time >= REPLACE_AFTER)
        };
        let predecessor = match (replacing, view.voter_named(&learner.name)) {
            (_, Some(namesake)) => Some(namesake).filter(is_gone),
            (Some((old, new)), None) if *new == learner.name => Some(*old),
            (_, None) => {
                additional.push(learner.node);
                None
            }
        };
        if predecessor.is_some_and(|old| next.remove(&old)) {
            next.insert(learner.node);
        }
    }
    // An even number of voters tolerates no more failures than one voter fewer, but needs a larger
    // quorum.
    if (next.len() + additional.len()).is_multiple_of(2) {
        additional.pop();
    }
    next.extend(additional);
    let has_quorum = is_majority(&next, |id| reachable.contains_key(&id));
    (next != *voters && has_quorum).then_some(Change::Voters(next))
}
