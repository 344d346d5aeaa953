//! Runs the kit on services without an agent: correct ones, and ones that each violate one rule.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use accede_testkit::{Broken, Direction, Report, Rule, StepAnswer, StepCall, TestKit};
use accede_tm_client::{Saga, Step};

/// The bug that is planted in the service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    None,
    /// Sends another letter for each duplicate call.
    Repeats,
    /// Returns a different response to a duplicate call.
    ChangesResponse,
    /// Refuses a duplicate of a call that succeeded.
    RefusesRepeats,
    /// Compensates letters that were never sent.
    CompensatesUnsent,
    /// Sends a letter even after its step was compensated.
    SendsLate,
    /// Reports a compensation as done before it has taken effect.
    CompensatesLate,
}

/// A service that sends letters, and records which step sent each of them.
#[derive(Clone)]
struct Letters {
    fault: Fault,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// The state of each step, by XID and branch.
    steps: BTreeMap<(String, u32), StepState>,
    /// The number of letters sent, by step name.
    sent: BTreeMap<String, i64>,
    answers: i64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum StepState {
    Sent,
    Compensated,
}

impl Letters {
    async fn step(self, call: StepCall) -> StepAnswer {
        tokio::task::yield_now().await;
        let answer = match call.direction {
            Direction::Run => self.send(&call),
            Direction::Compensate => self.compensate(&call),
        };
        tokio::task::yield_now().await;
        answer
    }

    fn send(&self, call: &StepCall) -> StepAnswer {
        let mut state = self.state.lock().expect("not poisoned");
        let state = &mut *state;
        let key = (call.xid.clone(), call.branch);
        let before = state.steps.get(&key).copied();
        let first = match before {
            None => true,
            Some(StepState::Compensated) if self.fault == Fault::SendsLate => true,
            Some(StepState::Compensated) => return StepAnswer::refused("it was taken back"),
            Some(StepState::Sent) if self.fault == Fault::RefusesRepeats => {
                return StepAnswer::refused("it is sent already");
            }
            Some(StepState::Sent) => self.fault == Fault::Repeats,
        };
        if first {
            *state.sent.entry(call.step.clone()).or_default() += 1;
            state.steps.insert(key, StepState::Sent);
        }
        state.answers += 1;
        match self.fault {
            Fault::ChangesResponse => StepAnswer::done(&state.answers),
            _ => StepAnswer::done(&call.results.len()),
        }
    }

    fn compensate(&self, call: &StepCall) -> StepAnswer {
        if self.fault == Fault::CompensatesLate {
            let (letters, call) = (self.clone(), call.clone());
            tokio::spawn(async move {
                for _ in 0..20 {
                    tokio::task::yield_now().await;
                }
                letters.compensate_now(&call);
            });
        } else {
            self.compensate_now(call);
        }
        StepAnswer::nothing()
    }

    fn compensate_now(&self, call: &StepCall) {
        let mut state = self.state.lock().expect("not poisoned");
        let key = (call.xid.clone(), call.branch);
        let before = state.steps.insert(key, StepState::Compensated);
        let was_sent = before == Some(StepState::Sent)
            || (before.is_none() && self.fault == Fault::CompensatesUnsent);
        if was_sent {
            *state.sent.entry(call.step.clone()).or_default() -= 1;
        }
    }
}

const URL: &str = "http://127.0.0.1:8080/steps/letter";

/// A saga of four steps, of which the middle two run concurrently.
fn diamond_saga(_: u64) -> Saga {
    let saga = Saga::builder("letters")
        .step(Step::callback("a", URL))
        .step(Step::callback("b", URL).after("a"))
        .step(Step::callback("c", URL).after("a").retry_forward())
        .step(Step::callback("d", URL).after("b").after("c"))
        .build();
    saga.expect("a valid plan")
}

async fn run_trial(fault: Fault) -> Result<Report, Broken> {
    let letters = Letters {
        fault,
        state: Arc::default(),
    };
    let (reset, look) = (Arc::clone(&letters.state), Arc::clone(&letters.state));
    TestKit::without_database()
        .saga([])
        .expect("none is bound")
        .callback(URL, move |call| letters.clone().step(call))
        .reset(move || {
            *reset.lock().expect("not poisoned") = State::default();
            async { Ok(()) }
        })
        .observe(move || {
            let state = look.lock().expect("not poisoned");
            let sent = state.sent.iter().filter(|(_, letters)| **letters != 0);
            let sent: Vec<_> = sent
                .map(|(name, letters)| format!("{name}={letters}"))
                .collect();
            async move { Ok(sent.join(" ")) }
        })
        .run(diamond_saga)
        .await
}

async fn violation(fault: Fault) -> Broken {
    let broken = run_trial(fault).await.expect_err("the fault is found");
    assert!(broken.seed > 0, "{broken}");
    broken
}

#[tokio::test]
async fn correct_callback_service_passes_the_kits_checks() {
    let report = run_trial(Fault::None).await;
    let report = report.unwrap_or_else(|broken| panic!("{broken}"));
    assert_eq!(report.cases, 200);
    assert!(
        report.committed > 50 && report.rolled_back > 50,
        "{report:?}"
    );
    assert!(report.compensated > 50, "{report:?}");
}

#[tokio::test]
async fn non_idempotent_step_is_detected() {
    let broken = violation(Fault::Repeats).await;
    let of_repeat = matches!(
        broken.rule,
        Rule::Repeated(_) | Rule::SameAsUndisturbed { .. }
    );
    assert!(of_repeat, "{broken}");
}

#[tokio::test]
async fn different_response_to_a_duplicate_call_is_detected() {
    for fault in [Fault::ChangesResponse, Fault::RefusesRepeats] {
        let broken = violation(fault).await;
        match &broken.rule {
            Rule::Repeated(call) => assert!(call.call.ends_with("gets a different response")),
            // If the first response was lost, the kit sees only the refusal of the duplicate, and
            // reports the first call's effect as an unexpected state.
            Rule::SameAsUndisturbed { .. } => assert_eq!(fault, Fault::RefusesRepeats),
            _ => panic!("{broken}"),
        }
    }
}

#[tokio::test]
async fn effect_of_compensating_a_step_that_never_ran_is_detected() {
    let broken = violation(Fault::CompensatesUnsent).await;
    assert!(matches!(broken.rule, Rule::NeverDone(_)), "{broken}");
    let text = broken.to_string();
    assert!(
        text.contains("the compensation of a step that did nothing"),
        "{text}"
    );
}

#[tokio::test]
async fn step_that_runs_after_its_compensation_is_detected() {
    let broken = violation(Fault::SendsLate).await;
    assert!(matches!(broken.rule, Rule::TooLate(_)), "{broken}");
}

#[tokio::test]
async fn compensation_that_responds_before_it_finishes_is_detected() {
    // The kit must detect a compensation that responds before it takes effect, because an earlier
    // step's compensation could overtake it.
    let broken = violation(Fault::CompensatesLate).await;
    assert!(matches!(broken.rule, Rule::Compensated(_)), "{broken}");
}

#[tokio::test]
async fn same_seed_reports_the_same_violation() {
    let (one, other) = (
        violation(Fault::SendsLate).await,
        violation(Fault::SendsLate).await,
    );
    assert_eq!(one, other);
}
