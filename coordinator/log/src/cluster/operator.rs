//! What operators ask of the leader. An error says why it is refused, and what to do.

use tokio::time::{sleep, timeout};

use super::Member;
use super::limits::{ANSWER, CATCH_UP, HAND_OVER, LOOK};
use super::view::{Change, View, is_majority};
use super::wire::Hello;
use crate::clock::Stopwatch;

impl Member {
    /// Makes another member the leader: the one of this name, or the one that has come furthest.
    /// Returns its name when it leads.
    ///
    /// # Errors
    /// No such member can lead now, or it did not take over in time.
    pub async fn hand_over(&self, to: Option<&str>) -> Result<String, String> {
        let (view, present) = (self.leading()?, self.present());
        if to == Some(self.name()) {
            return Ok(self.name().to_owned());
        }
        let wanted = to.map(|name| voter(&view, name)).transpose()?;
        let can_lead = |hello: &&Hello| {
            let elects = |id| {
                present
                    .get(&id)
                    .is_some_and(|voter| voter.level >= hello.level)
            };
            let is_meant = wanted.map_or(hello.node != view.node, |id| id == hello.node);
            is_meant && view.votes(hello.node) && hello.has_caught_up() && view.is_majority(elects)
        };
        let Some(next) = present
            .values()
            .filter(can_lead)
            .max_by_key(|hello| hello.applied)
        else {
            return Err(format!(
                "{} cannot lead now: a successor must answer, have caught up, and have no newer \
                 formats than most members; see `accede cluster status`",
                to.unwrap_or("another member")
            ));
        };
        let handed = timeout(HAND_OVER, async {
            self.replica()?.transfer(next.node).await?;
            while self.view().leader != Some(next.node) {
                sleep(LOOK / 10).await;
            }
            std::io::Result::Ok(next.name.clone())
        });
        let late = || {
            format!(
                "{} did not take over in time; the members elect a leader",
                next.name
            )
        };
        handed.await.ok().and_then(Result::ok).ok_or_else(late)
    }

    /// Takes a member out of the cluster. Its process ends when it hears of that.
    ///
    /// # Errors
    /// There is no such member, or the others could not decide without it.
    pub async fn remove(&self, name: &str) -> Result<(), String> {
        let _one_at_a_time = self.0.changing.lock().await;
        let (view, present) = (self.leading()?, self.present());
        let learners = view.called(name).filter(|id| !view.votes(*id));
        let mut changes: Vec<_> = learners.map(Change::RemoveLearner).collect();
        if changes.is_empty() || view.voter_called(name).is_some() {
            let mut others = view.voters.last().cloned().unwrap_or_default();
            others.remove(&voter(&view, name)?);
            if !is_majority(&others, |id| present.contains_key(&id)) {
                return Err(format!(
                    "without {name}, too few members would answer to decide anything; first start \
                     or remove those that are missing"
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

    /// Gives the vote of `old` to `new`, which runs with an empty directory. Returns when `new` has
    /// caught up and votes.
    ///
    /// # Errors
    /// The names do not fit, or `new` does not answer or catch up.
    pub async fn replace(&self, old: &str, new: &str) -> Result<(), String> {
        let view = self.leading()?;
        let former = voter(&view, old)?;
        if view.voter_called(new).is_some() {
            return Err(format!(
                "{new} is a member already. To replace a member under its own name, just start it \
                 with an empty data directory"
            ));
        }
        let _wish = Replacing::new(self, former, new)?;
        let (began, mut seen) = (Stopwatch::start(), Stopwatch::start());
        while began.elapsed() < CATCH_UP {
            sleep(LOOK).await;
            if !self.view().decided.contains(&former) {
                return Ok(());
            }
            self.leading()?;
            if self.present().values().any(|hello| hello.name == new) {
                seen = Stopwatch::start();
            } else if seen.elapsed() > ANSWER {
                let status = self.status().into_iter().find(|member| member.name == new);
                return Err(format!(
                    "{new} is not there: {}. Start it with an empty data directory, and ask again",
                    status.and_then(|member| member.problem).unwrap_or_default()
                ));
            }
        }
        Err(format!(
            "{new} has not caught up in time; it goes on, so ask again"
        ))
    }

    fn leading(&self) -> Result<View, String> {
        let view = Some(self.view()).filter(View::leads);
        view.ok_or_else(|| format!("{} does not lead any more; ask again", self.name()))
    }
}

fn voter(view: &View, name: &str) -> Result<u64, String> {
    view.voter_called(name).ok_or_else(|| {
        let voters = view.nodes.iter().filter(|(id, _)| view.votes(**id));
        let names: Vec<_> = voters.map(|(_, node)| node.name.as_str()).collect();
        format!(
            "{name:?} is not a member with a vote; these are: {}",
            names.join(", ")
        )
    })
}

/// A replacement is wanted as long as its operator waits.
struct Replacing<'a>(&'a Member);

impl<'a> Replacing<'a> {
    fn new(member: &'a Member, old: u64, new: &str) -> Result<Self, String> {
        let mut replacing = member.0.replacing.lock();
        if let Some((_, other)) = &*replacing {
            return Err(format!("{other} is replacing a member; wait for that"));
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
