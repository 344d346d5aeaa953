//! Operator commands that run on the leader: transfer leadership, remove a member, replace a
//! member.

use std::sync::atomic::Ordering::Relaxed;

use tokio::time::{sleep, timeout};

use super::Member;
use super::limits::{ANSWER, CATCH_UP, HAND_OVER, LOOK};
use super::view::{Change, View, is_majority};
use super::wire::Hello;
use crate::clock::Stopwatch;

impl Member {
    /// Transfers leadership to the named member, or to the most up-to-date one. Returns the new
    /// leader's name once it has taken over.
    ///
    /// # Errors
    /// No such member can become leader now, or it did not take over in time.
    pub async fn hand_over(&self, to: Option<&str>) -> Result<String, String> {
        let (view, reachable) = (self.leading()?, self.reachable());
        if to == Some(self.name()) {
            return Ok(self.name().to_owned());
        }
        let wanted = to.map(|name| voter(&view, name)).transpose()?;
        let can_lead = |hello: &&Hello| {
            let elects = |id| {
                reachable
                    .get(&id)
                    .is_some_and(|voter| voter.level >= hello.level)
            };
            let is_meant = wanted.map_or(hello.node != view.node, |id| id == hello.node);
            let is_fit = view.votes(hello.node) && hello.has_caught_up() && !hello.disk_hangs;
            is_meant && is_fit && view.is_majority(elects)
        };
        let Some(next) = reachable
            .values()
            .filter(can_lead)
            .max_by_key(|hello| hello.applied)
        else {
            return Err(format!(
                "{} cannot become leader now: a successor must be reachable, be caught up, \
                 and not use newer data formats than the majority; see `accede cluster status`",
                to.unwrap_or("another member")
            ));
        };
        self.0.resigned_term.store(view.term, Relaxed);
        let handed = timeout(self.0.log.scaled(HAND_OVER), async {
            self.replica()?.transfer(next.node).await?;
            while self.leader().is_none_or(|leader| leader.name != next.name) {
                sleep(LOOK / 10).await;
            }
            std::io::Result::Ok(next.name.clone())
        });
        let late = || {
            format!(
                "{} did not take over in time; the members will elect a leader",
                next.name
            )
        };
        handed.await.ok().and_then(Result::ok).ok_or_else(late)
    }

    /// Removes a member from the cluster. Its process exits when it learns of the removal.
    ///
    /// # Errors
    /// There is no such member, or the remaining members would have no quorum.
    pub async fn remove(&self, name: &str) -> Result<(), String> {
        let _one_at_a_time = self.0.changing.lock().await;
        let (view, reachable) = (self.leading()?, self.reachable());
        let learners = view.nodes_named(name).filter(|id| !view.votes(*id));
        let mut changes: Vec<_> = learners.map(Change::RemoveLearner).collect();
        if changes.is_empty() || view.voter_named(name).is_some() {
            let mut others = view.voters.last().cloned().unwrap_or_default();
            others.remove(&voter(&view, name)?);
            if !is_majority(&others, |id| reachable.contains_key(&id)) {
                return Err(format!(
                    "removing {name} would leave too few reachable members for a quorum; \
                     start or remove the unreachable members first"
                ));
            }
            changes.push(Change::Voters(others));
        }
        for change in changes {
            self.change(&view, change).await.map_err(|error| {
                format!("{name} may not have been removed ({error}); see `accede cluster status`")
            })?;
        }
        Ok(())
    }

    /// Replaces the voter `old` with `new`, which must be running with an empty directory. Returns
    /// once `new` has caught up and become a voter.
    ///
    /// # Errors
    /// `old` is not a voter, `new` already is one, or `new` is unreachable or does not catch up.
    pub async fn replace(&self, old: &str, new: &str) -> Result<(), String> {
        let view = self.leading()?;
        let former = voter(&view, old)?;
        if view.voter_named(new).is_some() {
            return Err(format!(
                "{new} is already a member. To replace a member under the same name, start it \
                 with an empty data directory"
            ));
        }
        let _replacement = Replacing::new(self, former, new)?;
        let (began, mut seen) = (Stopwatch::start(), Stopwatch::start());
        while began.elapsed() < CATCH_UP {
            sleep(LOOK).await;
            if !self.view().committed_nodes.contains(&former) {
                return Ok(());
            }
            self.leading()?;
            if self.reachable().values().any(|hello| hello.name == new) {
                seen = Stopwatch::start();
            } else if seen.elapsed() > ANSWER {
                let status = self.status().into_iter().find(|member| member.name == new);
                return Err(format!(
                    "{new} is unavailable: {}. Start it with an empty data directory and retry",
                    status.and_then(|member| member.problem).unwrap_or_default()
                ));
            }
        }
        Err(format!(
            "{new} did not catch up in time; replication continues, so retry the command"
        ))
    }

    fn leading(&self) -> Result<View, String> {
        let view = Some(self.view()).filter(View::leads);
        view.ok_or_else(|| format!("{} is no longer the leader; retry the command", self.name()))
    }
}

fn voter(view: &View, name: &str) -> Result<u64, String> {
    view.voter_named(name).ok_or_else(|| {
        let voters = view.nodes.iter().filter(|(id, _)| view.votes(**id));
        let names: Vec<_> = voters.map(|(_, node)| node.name.as_str()).collect();
        format!(
            "{name:?} is not a voting member; the voters are: {}",
            names.join(", ")
        )
    })
}

/// Registers a pending replacement, and cancels it on drop, when the operator stops waiting.
struct Replacing<'a>(&'a Member);

impl<'a> Replacing<'a> {
    fn new(member: &'a Member, old: u64, new: &str) -> Result<Self, String> {
        let mut replacing = member.0.replacing.lock();
        if let Some((_, other)) = &*replacing {
            return Err(format!(
                "{other} is already replacing a member; wait for it to finish"
            ));
        }
        *replacing = Some((old, new.to_owned()));
        Ok(Self(member))
    }
}

impl Drop for Replacing<'_> {
    fn drop(&mut self) {
        self.0.0.replacing.lock().take();
    }
}
