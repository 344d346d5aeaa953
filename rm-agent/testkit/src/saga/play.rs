//! Runs sagas with the faults that were generated for them, and checks the effect of every call.

use std::{collections::BTreeMap, mem};

use accede_core::{Decision, Outcome, Payload, Problem};
use accede_rm_agent::testkit::{Trouble as Failure, polled};
use futures_util::future::join;

use super::{
    Plans, Steps,
    live::{Branch, DueOrder, Progress, RunningSaga, attempts, describe, started},
    observation::{Kind, Observation},
    participant::{Ended, Participant},
    script::{Delivery, Disruption, EventGenerator, Script},
};
use crate::{
    play::die_at_each_step,
    report::{Call, Rule},
    script::sweeps,
    trial::Trial,
};

/// The probability, in percent, that an earlier call is repeated or delivered late.
const REPEAT_PERCENT: u32 = 25;
/// The probability, in percent, that two orders run concurrently.
const CONCURRENT_PERCENT: u32 = 25;
/// The probability, in percent, that the coordinator crashes and restarts.
const RESTART_PERCENT: u32 = 4;
/// The probability, in percent, that a call is repeated after all sagas have ended.
const FINAL_REPEAT_PERCENT: u32 = 50;

/// Runs the sagas of one test case.
pub(super) struct CaseRunner<'a> {
    trial: &'a Trial<Steps>,
    plans: &'a Plans,
    generator: EventGenerator,
    /// Each order of the first saga is crashed at every await point in turn.
    sweeps: bool,
    sagas: Vec<RunningSaga>,
    due: Vec<DueOrder>,
    /// A call is in flight, so the state cannot be checked.
    in_flight: bool,
    /// The last observed state, or `None` if a call may legitimately have changed it since.
    seen: Option<String>,
    pub(super) observations: Vec<Observation>,
    pub(super) story: Vec<String>,
    pub(super) compensated: u64,
}

impl<'a> CaseRunner<'a> {
    pub(super) fn new(trial: &'a Trial<Steps>, plans: &'a Plans, seed: u64) -> Self {
        Self {
            trial,
            plans,
            generator: EventGenerator::new(seed),
            sweeps: sweeps(seed),
            sagas: Vec::new(),
            due: Vec::new(),
            in_flight: false,
            seen: None,
            observations: Vec::new(),
            story: Vec::new(),
            compensated: 0,
        }
    }

    /// Runs the case and returns the decision of each transaction.
    pub(super) async fn play(&mut self) -> Result<Vec<Decision>, Rule> {
        self.trial.reset_data().await?;
        self.seen = Some(self.trial.observe_state().await?);
        let longest = self.plans.iter().map(Vec::len).max().unwrap_or_default();
        for script in self.generator.scripts(longest) {
            self.start(script)?;
        }
        loop {
            self.collect()?;
            if self.due.is_empty() {
                if self.wait()? { continue } else { break }
            }
            let due = self.due.remove(self.generator.pick_index(self.due.len()));
            let is_concurrent = self.generator.percent(CONCURRENT_PERCENT);
            let other = self.due.iter().position(|other| other.runs());
            match other.filter(|_| is_concurrent && due.runs()) {
                Some(other) => {
                    let other = self.due.remove(other);
                    self.execute_concurrently(&due, &other).await?;
                }
                None => self.execute(due).await?,
            }
            if self.generator.percent(REPEAT_PERCENT) {
                self.repeat_one().await?;
            }
            if self.generator.percent(RESTART_PERCENT) {
                self.story.push("the coordinator dies and restarts".into());
                self.trial.coordinator.restart();
            }
        }
        self.repeat_at_end().await?;
        let seen = self.trial.observe_final_state().await?;
        self.note(Kind::End, "the end".to_owned(), seen);
        let decisions = self.sagas.iter().map(|live| self.decision(live));
        decisions
            .map(|decision| decision.ok_or(Rule::Ends))
            .collect()
    }

    fn decision(&self, live: &RunningSaga) -> Option<Decision> {
        self.trial.coordinator.decision(live.xid)
    }

    fn start(&mut self, script: Script) -> Result<(), Rule> {
        let coordinator = &self.trial.coordinator;
        let xid = coordinator.begin();
        let plan = self.plans[script.number as usize].clone();
        coordinator.start_saga(xid, plan).map_err(Rule::Test)?;
        self.sagas.push(RunningSaga {
            script,
            xid,
            ordered: 0,
            branches: BTreeMap::new(),
        });
        Ok(())
    }

    /// Advances time if a saga has not ended. Returns false if all have ended.
    fn wait(&self) -> Result<bool, Rule> {
        let coordinator = &self.trial.coordinator;
        let open = self.sagas.iter().find(|l| !coordinator.has_ended(l.xid));
        match open {
            None => Ok(false),
            Some(live) if coordinator.advance_time(live.xid) => Ok(true),
            Some(_) => Err(Rule::Ends),
        }
    }

    /// Fetches the coordinator's pending orders.
    fn collect(&mut self) -> Result<(), Rule> {
        for saga in 0..self.sagas.len() {
            for order in self.trial.coordinator.orders(self.sagas[saga].xid) {
                self.take(DueOrder { saga, order })?;
            }
        }
        Ok(())
    }

    fn take(&mut self, due: DueOrder) -> Result<(), Rule> {
        let live = &mut self.sagas[due.saga];
        let plan = &self.plans[live.script.number as usize];
        let branch = due.order.branch.0;
        if due.runs() {
            let step = started(live, plan, &due)?;
            let known = live.branches.entry(branch);
            let known = known.or_insert_with(|| Branch {
                step,
                progress: Progress::Untouched,
                run: due.order.clone(),
                back: None,
                is_closed: false,
            });
            known.run = due.order.clone();
        } else {
            let mut later = live.branches.range(branch + 1..);
            if let Some((later, _)) = later.find(|(_, later)| !later.is_closed) {
                let why = format!("{} comes before that of branch {later}", due.call());
                return Err(Rule::Order(why));
            }
            let Some(known) = live.branches.get_mut(&branch) else {
                let why = format!("{} was never started", due.call());
                return Err(Rule::Order(why));
            };
            known.back = Some(due.order.clone());
        }
        self.due.retain(|before| !before.is_for(&due));
        self.due.push(due);
        Ok(())
    }

    fn participant(&self, due: &DueOrder) -> &'a Participant {
        let known = &self.trial.subject.participants;
        &known[&*due.order.resource]
    }

    async fn execute(&mut self, due: DueOrder) -> Result<(), Rule> {
        let live = &mut self.sagas[due.saga];
        if due.runs() && self.trial.coordinator.decision(live.xid).is_none() {
            let nth = live.ordered;
            live.ordered += 1;
            if let Some((at, disruption)) = live.script.disruption
                && at == nth
            {
                return self.disrupt(due, disruption).await;
            }
        }
        if self.sweeps && due.saga == 0 {
            self.sweep(&due).await;
        }
        for delivery in self.generator.deliveries(due.runs()) {
            self.deliver(&due, delivery).await?;
            if let Delivery::TimesOut(_) = delivery {
                // The coordinator will either resend the order or give up on the step.
                return Ok(());
            }
        }
        self.finish_one(&due).await
    }

    /// Retries an order until it succeeds, and reports the result to the coordinator.
    async fn finish_one(&mut self, due: &DueOrder) -> Result<(), Rule> {
        let ended = self.retry_until_done(due).await?;
        self.story
            .push(format!("{}: {}", due.call(), describe(&ended)));
        self.report_to_coordinator(due, &ended);
        self.record_result(due, ended).await
    }

    async fn execute_concurrently(&mut self, one: &DueOrder, other: &DueOrder) -> Result<(), Rule> {
        self.mark_started(one);
        self.mark_started(other);
        let (first, second) = join(
            attempts(self.participant(one), one),
            attempts(self.participant(other), other),
        )
        .await;
        let text = format!("{} and {}, concurrently", one.call(), other.call());
        self.story.push(text);
        // Both calls have ended, so observe the state only once, after both results are recorded.
        self.in_flight = true;
        let first = first?;
        self.report_to_coordinator(one, &first);
        self.record_result(one, first).await?;
        self.in_flight = false;
        let second = second?;
        self.report_to_coordinator(other, &second);
        self.record_result(other, second).await
    }

    async fn retry_until_done(&mut self, due: &DueOrder) -> Result<Ended, Rule> {
        self.mark_started(due);
        attempts(self.participant(due), due).await
    }

    /// Crashes one participant after another, each one poll later, until the order is carried out.
    async fn sweep(&mut self, due: &DueOrder) {
        let participant = self.participant(due);
        self.mark_started(due);
        let last = die_at_each_step(|| participant.execute(&due.order), drop).await;
        let call = due.call();
        let text = format!("{call}: its participants die after polls 1 to {last}");
        self.story.push(text);
    }

    async fn deliver(&mut self, due: &DueOrder, delivery: Delivery) -> Result<(), Rule> {
        let participant = self.participant(due);
        self.mark_started(due);
        let call = due.call();
        match delivery {
            Delivery::Dies(polls) | Delivery::TimesOut(polls) => {
                let polls = participant.polls(polls);
                let times_out = matches!(delivery, Delivery::TimesOut(_));
                let end = if times_out { ", and time passes" } else { "" };
                let text = format!("{call}: its participant dies after poll {polls}{end}");
                self.story.push(text);
                let ended = polled(polls, participant.execute(&due.order)).await;
                self.record_result_if_any(due, ended).await?;
                if times_out {
                    self.collect()?;
                    self.trial
                        .coordinator
                        .advance_time(self.sagas[due.saga].xid);
                }
            }
            Delivery::Lost => {
                self.story.push(format!("{call}: the response is lost"));
                let ended = participant.execute(&due.order).await;
                self.record_result_if_any(due, Some(ended)).await?;
            }
            Delivery::Twice => {
                self.story
                    .push(format!("{call}: delivered twice concurrently"));
                let (one, other) = join(
                    participant.execute(&due.order),
                    participant.execute(&due.order),
                )
                .await;
                self.record_result_if_any(due, Some(one)).await?;
                self.record_result_if_any(due, Some(other)).await?;
            }
        }
        Ok(())
    }

    async fn disrupt(&mut self, due: DueOrder, disruption: Disruption) -> Result<(), Rule> {
        let (trial, call) = (self.trial, due.call());
        let xid = self.sagas[due.saga].xid;
        let roll_back = || {
            trial.coordinator.decide(xid, Decision::RollBack);
        };
        match disruption {
            Disruption::Refused => {
                self.story.push(format!("{call}: refused"));
                let why = Ended::Refused("requested by the test kit".to_owned());
                self.report_to_coordinator(&due, &why);
            }
            Disruption::RolledBack => {
                self.story.push(format!("{call}: a rollback arrives first"));
                roll_back();
            }
            Disruption::ResponseOvertaken => {
                let text = format!("{call}: a rollback arrives before its response");
                self.story.push(text);
                let ended = self.retry_until_done(&due).await?;
                roll_back();
                self.record_result(&due, ended).await?;
            }
            Disruption::Overtaken(polls) => {
                let participant = self.participant(&due);
                let polls = participant.polls(polls);
                let text = format!("{call}: a rollback arrives at poll {polls}");
                self.story.push(text);
                self.mark_started(&due);
                let mut work = Box::pin(participant.execute(&due.order));
                let ended = polled(polls, work.as_mut()).await;
                roll_back();
                if ended.is_some() {
                    return self.record_result_if_any(&due, ended).await;
                }
                // Run the compensations concurrently with the rest of the step.
                self.in_flight = true;
                let (compensated, _) = join(self.finish(due.saga), work).await;
                self.in_flight = false;
                compensated?;
                self.observe_state(Kind::TooLate, call).await?;
            }
        }
        Ok(())
    }

    /// Executes all remaining orders of one saga.
    async fn finish(&mut self, saga: usize) -> Result<(), Rule> {
        loop {
            self.collect()?;
            let Some(at) = self.due.iter().position(|due| due.saga == saga) else {
                return Ok(());
            };
            let due = self.due.remove(at);
            Box::pin(self.execute(due)).await?;
        }
    }

    /// Repeats an earlier call, or delivers a call that was never executed.
    async fn repeat_one(&mut self) -> Result<(), Rule> {
        let mut known = Vec::new();
        for (saga, live) in self.sagas.iter().enumerate() {
            let decided = self.decision(live).is_some();
            for branch in live.branches.values() {
                let order = match (&branch.progress, &branch.back) {
                    (Progress::Unknown, _) => continue,
                    (Progress::Untouched, _) if !decided => continue,
                    (Progress::Compensated | Progress::CompensatedBeforeRun, Some(back)) => {
                        known.push((saga, back.clone()));
                        branch.run.clone()
                    }
                    _ => branch.run.clone(),
                };
                known.push((saga, order));
            }
        }
        if known.is_empty() {
            return Ok(());
        }
        let (saga, order) = known.swap_remove(self.generator.pick_index(known.len()));
        self.again(DueOrder { saga, order }).await
    }

    /// Repeats some of the earlier calls after all sagas have ended.
    async fn repeat_at_end(&mut self) -> Result<(), Rule> {
        let mut known = Vec::new();
        for (saga, live) in self.sagas.iter().enumerate() {
            for branch in live.branches.values() {
                let orders = [Some(&branch.run), branch.back.as_ref()];
                known.extend(
                    orders
                        .into_iter()
                        .flatten()
                        .map(|order| (saga, order.clone())),
                );
            }
        }
        for (saga, order) in known {
            if self.generator.percent(FINAL_REPEAT_PERCENT) {
                self.again(DueOrder { saga, order }).await?;
            }
        }
        Ok(())
    }

    async fn again(&mut self, due: DueOrder) -> Result<(), Rule> {
        self.story.push(format!("{}: delivered again", due.call()));
        if !due.runs() || self.branch(&due).progress == Progress::Untouched {
            self.mark_started(&due);
        }
        let ended = self.participant(&due).execute(&due.order).await;
        self.record_result_if_any(&due, Some(ended)).await
    }

    /// Records the result of a step or a compensation, if it returned one, without reporting it to
    /// the coordinator.
    async fn record_result_if_any(
        &mut self,
        due: &DueOrder,
        ended: Option<Result<Ended, Failure>>,
    ) -> Result<(), Rule> {
        match ended {
            Some(Ok(ended)) => self.record_result(due, ended).await,
            Some(Err(_)) | None => Ok(()),
        }
    }

    fn branch(&mut self, due: &DueOrder) -> &mut Branch {
        let branches = &mut self.sagas[due.saga].branches;
        let known = branches.get_mut(&due.order.branch.0);
        known.expect("every ordered branch was recorded")
    }

    /// Records that a call has started, so the step's effect is unknown from now on.
    fn mark_started(&mut self, due: &DueOrder) {
        let runs = due.runs();
        let progress = &mut self.branch(due).progress;
        match (&progress, runs) {
            (Progress::Untouched, true) | (Progress::Done(_), false) => {
                *progress = Progress::Unknown;
                self.seen = None;
            }
            _ => {}
        }
    }

    fn report_to_coordinator(&mut self, due: &DueOrder, ended: &Ended) {
        let outcome = match ended {
            Ended::Ran(result) => Outcome::Ran(Payload::from(&result[..])),
            Ended::Refused(reason) => Outcome::Refused(Problem {
                reason: reason.clone(),
                ..Problem::default()
            }),
            Ended::Compensated => {
                self.branch(due).is_closed = true;
                Outcome::Finished
            }
        };
        self.trial.coordinator.answered(&due.order, outcome);
    }

    /// Records the result of a call, and checks it and the observed state against the step's
    /// progress.
    async fn record_result(&mut self, due: &DueOrder, ended: Ended) -> Result<(), Rule> {
        let branch = self.branch(due);
        let before = mem::replace(&mut branch.progress, Progress::Unknown);
        let (progress, kind) = match (ended, before) {
            (Ended::Ran(result), Progress::Untouched | Progress::Unknown) => {
                (Progress::Done(result), Kind::Effect)
            }
            (Ended::Ran(again), Progress::Done(first)) if first == again => {
                (Progress::Done(first), Kind::Repeated)
            }
            (again @ (Ended::Ran(_) | Ended::Refused(_)), Progress::Done(first)) => {
                return Err(Rule::Repeated(Call {
                    call: format!("{} gets a different response", due.call()),
                    expected: describe(&Ended::Ran(first)),
                    found: describe(&again),
                }));
            }
            (Ended::Refused(_), Progress::Untouched | Progress::Unknown) => {
                (Progress::Untouched, Kind::Effect)
            }
            (
                Ended::Ran(_) | Ended::Refused(_),
                over @ (Progress::Compensated | Progress::CompensatedBeforeRun),
            ) => (over, Kind::TooLate),
            (Ended::Compensated, Progress::Done(_) | Progress::Unknown) => {
                self.compensated += 1;
                (Progress::Compensated, Kind::Compensated)
            }
            (Ended::Compensated, Progress::Untouched) => {
                (Progress::CompensatedBeforeRun, Kind::NeverDone)
            }
            (Ended::Compensated, over) => (over, Kind::Repeated),
        };
        self.branch(due).progress = progress;
        self.observe_state(kind, due.call()).await
    }

    async fn observe_state(&mut self, kind: Kind, call: String) -> Result<(), Rule> {
        let mut branches = self.sagas.iter().flat_map(|live| live.branches.values());
        if self.in_flight || branches.any(|branch| branch.progress == Progress::Unknown) {
            self.seen = None;
            return Ok(());
        }
        let seen = self.trial.observe_state().await?;
        match &self.seen {
            Some(before) if kind.is_idle() && *before != seen => {
                Err(kind.rule(call, before.clone(), seen))
            }
            _ => {
                self.seen = Some(seen.clone());
                self.note(kind, call, seen);
                Ok(())
            }
        }
    }

    fn note(&mut self, kind: Kind, call: String, seen: String) {
        let mut done = Vec::new();
        for live in &self.sagas {
            for branch in live.branches.values() {
                if let Progress::Done(_) = branch.progress {
                    done.push((live.script.number, branch.step));
                }
            }
        }
        done.sort_unstable();
        self.observations.push(Observation {
            kind,
            call,
            done,
            seen,
        });
    }
}
