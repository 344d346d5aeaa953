//! The participants that run saga steps: actions and callbacks.

use std::fmt;

use accede_core::{Action, Order, StepOrder, limits};
use accede_proto::{
    Xid,
    callback::{Call, Direction, Verdict, json},
    v1,
};
use accede_rm_agent::testkit::{Step, StepEnd, Trouble};
use futures_util::future::BoxFuture;
use serde::Serialize;

/// The response of a service that runs steps without an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StepAnswer {
    /// The HTTP status. 2xx means success, 409 or 410 means that the step is refused and had no
    /// effect, and anything else is retried.
    pub status: u16,
    /// The step's result as JSON, if any, or the reason for a refusal.
    pub body: String,
}

impl StepAnswer {
    /// The step succeeded with this result.
    #[must_use]
    pub fn done<T: Serialize + ?Sized>(result: &T) -> Self {
        match serde_json::to_string(result) {
            Ok(body) => Self { status: 200, body },
            Err(error) => Self::later(format!("cannot serialize the result as JSON: {error}")),
        }
    }

    /// The step succeeded without a result.
    #[must_use]
    pub fn nothing() -> Self {
        Self {
            status: 204,
            body: String::new(),
        }
    }

    /// The step is refused and had no effect.
    pub fn refused(why: impl Into<String>) -> Self {
        Self {
            status: 409,
            body: why.into(),
        }
    }

    /// The step failed with a transient error.
    pub fn later(why: impl Into<String>) -> Self {
        Self {
            status: 503,
            body: why.into(),
        }
    }
}

type Service = Box<dyn Fn(Call) -> BoxFuture<'static, StepAnswer> + Send + Sync>;

/// The agent or callback service that runs a step.
pub(super) enum Participant {
    Agent(Step),
    Callback(Service),
}

impl fmt::Debug for Participant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Agent(_) => "agent",
            Self::Callback(_) => "callback",
        })
    }
}

/// The result of an order that did not fail.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Ended {
    /// The step completed with this result.
    Ran(Vec<u8>),
    /// The step was refused permanently.
    Refused(String),
    /// The step was compensated.
    Compensated,
}

/// Maximum number of times that a callback's future is polled before its simulated crash. Callbacks
/// have few await points.
const MAX_CALLBACK_POLLS: usize = 4;

impl Participant {
    /// Scales the number of polls before a simulated crash, which was chosen for an agent, to suit
    /// this participant.
    pub(super) fn polls(&self, polls: usize) -> usize {
        match self {
            Self::Agent(_) => polls,
            Self::Callback(_) => 1 + polls % MAX_CALLBACK_POLLS,
        }
    }

    /// Runs or compensates the step that an order names.
    pub(super) async fn execute(&self, order: &Order) -> Result<Ended, Trouble> {
        let Some(step) = order.step.as_deref() else {
            return Err(Trouble::Stuck("the order names no step".to_owned()));
        };
        let runs = order.action == Action::Run;
        match self {
            Self::Agent(agent) => by_agent(agent, order, step, runs).await,
            Self::Callback(service) => {
                let answer = service(call(order, step, runs)).await;
                read(answer, runs)
            }
        }
    }
}

async fn by_agent(
    agent: &Step,
    order: &Order,
    step: &StepOrder,
    runs: bool,
) -> Result<Ended, Trouble> {
    let xid = Xid::from_u64(order.xid.get()).expect("both XID types have the same range");
    let (branch, input) = (order.branch.0, &order.payload[..]);
    let output = |r: &accede_core::StepResult| v1::StepOutput {
        step: (*r.step).to_owned(),
        result: r.result.to_vec().into(),
    };
    let wire = v1::StepOrder {
        name: (*step.name).to_owned(),
        attempt_timeout_ms: step.attempt_timeout_ms,
        results: step.results.iter().map(output).collect(),
        result: step.result.as_deref().map(|result| result.to_vec().into()),
    };
    if !runs {
        let back = agent.compensate(xid, branch, order.was_done, input, &wire);
        return back.await.map(|()| Ended::Compensated);
    }
    Ok(match agent.run(xid, branch, input, &wire).await? {
        StepEnd::Ran(result) => Ended::Ran(result.into()),
        StepEnd::Refused(why) => Ended::Refused(why),
    })
}

fn call(order: &Order, step: &StepOrder, runs: bool) -> Call {
    let results = step.results.iter();
    Call {
        xid: order.xid.to_string(),
        branch: order.branch.0,
        step: (*step.name).to_owned(),
        attempt: order.attempt.0,
        direction: if runs {
            Direction::Run
        } else {
            Direction::Compensate
        },
        input: json(&order.payload),
        results: results
            .map(|r| ((*r.step).to_owned(), json(&r.result)))
            .collect(),
        result: if runs {
            None
        } else {
            step.result.as_deref().map(json)
        },
    }
}

/// Interprets a callback's response as the coordinator does.
fn read(StepAnswer { status, body }: StepAnswer, runs: bool) -> Result<Ended, Trouble> {
    let said = format!("the response was {status}: {body}");
    let most = limits::MAX_STEP_RESULT_BYTES;
    match (Verdict::of_status(status), runs) {
        (Verdict::Done | Verdict::CannotBe, true) if body.len() > most => Ok(Ended::Refused(
            format!("the response was {status} with more than {most} bytes"),
        )),
        (Verdict::Done, true) => {
            let result = body.into_bytes();
            let is_json = serde_json::from_slice::<serde::de::IgnoredAny>(&result).is_ok();
            if result.is_empty() || is_json {
                Ok(Ended::Ran(result))
            } else {
                Err(Trouble::Passing(format!("{said}, which is not JSON")))
            }
        }
        (Verdict::Done, false) => Ok(Ended::Compensated),
        (Verdict::CannotBe, true) => Ok(Ended::Refused(body)),
        (Verdict::CannotBe, false) => Err(Trouble::Stuck(said)),
        (Verdict::Later, _) => Err(Trouble::Passing(said)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn callback_responses_are_interpreted_as_by_the_coordinator() {
        let ran = |text: &str| Ok(Ended::Ran(text.as_bytes().to_vec()));
        assert_eq!(read(StepAnswer::done(&5), true), ran("5"));
        assert_eq!(read(StepAnswer::nothing(), true), ran(""));
        assert_eq!(read(StepAnswer::nothing(), false), Ok(Ended::Compensated));
        let refused = read(StepAnswer::refused("no room"), true);
        assert_eq!(refused, Ok(Ended::Refused("no room".to_owned())));
        let stuck = read(StepAnswer::refused("spent"), false);
        assert!(matches!(stuck, Err(Trouble::Stuck(why)) if why.contains("409: spent")));
        let later = read(StepAnswer::later("busy"), true);
        assert!(matches!(later, Err(Trouble::Passing(why)) if why.contains("503: busy")));
        let text = StepAnswer {
            status: 200,
            body: "thanks".into(),
        };
        let passing = read(text, true);
        assert!(matches!(passing, Err(Trouble::Passing(why)) if why.contains("not JSON")));
        let large = StepAnswer::done(&"x".repeat(limits::MAX_STEP_RESULT_BYTES));
        let refused = read(large, true);
        assert!(matches!(refused, Ok(Ended::Refused(why)) if why.contains("more than")));
    }
}
