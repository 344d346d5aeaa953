//! Tests TCC and 3PC actions, which the application calls in phase one and the agent finishes after
//! the decision.

use std::{collections::BTreeMap, fmt};

use accede_core::Decision;
use accede_rm_agent::{
    Error,
    testkit::{Callable, Participant},
};

use crate::{
    play::{Failure, ScriptRunner},
    report::{Broken, Report, Rule},
    script::{Case, Script},
    trial::Trial,
};

/// The TCC action or 3PC participant under test.
pub struct Calls<A, E, O> {
    pub(crate) action: Callable<A, E, O>,
    pub(crate) participant: Participant,
}

impl<A, E, O> fmt::Debug for Calls<A, E, O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Calls")
            .field("action", &self.action)
            .finish_non_exhaustive()
    }
}

impl<A, E, O> Trial<Calls<A, E, O>>
where
    A: 'static,
    E: From<Error> + fmt::Display + 'static,
    O: 'static,
{
    /// Runs the cases. `arguments` returns the arguments for the n-th transaction of a case,
    /// counting from 0. A case has at most two transactions, and both must be able to succeed
    /// together.
    ///
    /// # Errors
    /// The first rule that is violated.
    pub async fn run(self, arguments: impl Fn(u64) -> A) -> Result<Report, Broken> {
        let mut report = Report::default();
        let mut expected: BTreeMap<Vec<u64>, String> = BTreeMap::new();
        for seed in self.seeds() {
            let case = Case::draw(seed);
            let mut story: Vec<String> = case.scripts.iter().map(ToString::to_string).collect();
            let broken = |rule: Rule, story: &[String]| Broken {
                rule,
                seed,
                story: story.to_vec(),
            };
            let played = self.play(&case.scripts, case.reversed, &arguments, &mut story);
            let committed = played.await.map_err(|rule| broken(rule, &story))?;
            let found = self
                .observe_final_state()
                .await
                .map_err(|rule| broken(rule, &story))?;
            if !expected.contains_key(&committed) {
                let left = self.without_faults(&committed, &arguments).await?;
                expected.insert(committed.clone(), left);
            }
            let expected = &expected[&committed];
            if *expected != found {
                let expected = expected.clone();
                let rule = Rule::SameAsUndisturbed { expected, found };
                return Err(broken(rule, &story));
            }
            report.cases += 1;
            report.committed += committed.len() as u64;
            report.rolled_back += (case.scripts.len() - committed.len()) as u64;
        }
        Ok(report)
    }

    /// Returns the state that these transactions produce without faults.
    async fn without_faults(
        &self,
        committed: &[u64],
        arguments: &impl Fn(u64) -> A,
    ) -> Result<String, Broken> {
        let scripts: Vec<Script> = committed
            .iter()
            .map(|&number| Script::without_faults(number, Decision::Commit))
            .collect();
        let mut story = vec!["without any injected faults".to_owned()];
        let mut run_baseline = async || {
            let done = self.play(&scripts, false, arguments, &mut story).await?;
            if done != committed {
                let reason = "a try fails even without injected faults".to_owned();
                return Err(Rule::Test(reason));
            }
            self.observe_final_state().await
        };
        let left = run_baseline().await;
        left.map_err(|rule| Broken {
            rule,
            seed: 0,
            story,
        })
    }

    /// Resets the data and runs the transactions. Returns the indexes of the transactions that
    /// committed.
    async fn play(
        &self,
        scripts: &[Script],
        reversed: bool,
        arguments: &impl Fn(u64) -> A,
        story: &mut Vec<String>,
    ) -> Result<Vec<u64>, Rule> {
        self.reset_data().await?;
        let mut open = Vec::with_capacity(scripts.len());
        for script in scripts {
            let Calls {
                action,
                participant,
            } = &self.subject;
            let played = ScriptRunner::new(&self.coordinator, action, participant, script);
            let tried = played
                .try_it(arguments(script.number))
                .await
                .map_err(|failure| self.rule(failure))?;
            if let Err(reason) = &tried {
                story.push(format!("the try of {}: {reason}", script.number));
            }
            open.push((played, tried.is_ok()));
        }
        if reversed {
            open.reverse();
        }
        let mut committed = Vec::new();
        for (played, can_commit) in open {
            let decision = played.end(can_commit).await;
            let decision = decision.map_err(|failure| self.rule(failure))?;
            let number = played.script.number;
            story.push(format!("transaction {number} ended: {decision:?}"));
            if decision == Decision::Commit {
                committed.push(number);
            }
        }
        committed.sort_unstable();
        Ok(committed)
    }

    fn rule(&self, failure: Failure) -> Rule {
        match failure {
            Failure::Stuck { decision, reason } => {
                let handler = match (&self.subject.action, decision) {
                    (Callable::Tcc(_), Decision::Commit) => "confirm",
                    (Callable::Tcc(_), Decision::RollBack) => "cancel",
                    (Callable::ThreePhase(_), Decision::Commit) => "do_commit",
                    (Callable::ThreePhase(_), Decision::RollBack) => "abort",
                };
                Rule::Finishes(format!("{handler}: {reason}"))
            }
            Failure::NotEnded => Rule::Ends,
        }
    }
}
