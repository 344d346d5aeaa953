//! Plans sagas, and runs their steps.

use std::sync::Arc;

use accede_rm_agent::{
    FencedTransaction,
    saga::{HandlerError, StepInput},
    saga_step,
};
use accede_tm_client::{Error, Saga, Step};
use serde::{Deserialize, Serialize};

use crate::provider::{Event, Provider};

/// One step of a scenario's plan.
#[derive(Deserialize)]
pub(crate) struct Planned {
    label: String,
    after: Option<Vec<String>>,
    attempts: u32,
    forward: bool,
}

impl Planned {
    pub(crate) fn name(&self) -> String {
        format!("book#{}", self.label)
    }

    fn step(&self) -> Result<Step, Error> {
        let input = Booking {
            label: self.label.clone(),
            after: self.after.clone().unwrap_or_default(),
        };
        let mut step = Step::new(self.name(), "book-step").input(&input)?;
        if let Some(after) = &self.after {
            step = after.iter().fold(step.at_once(), Step::after);
        }
        Ok(if self.forward {
            step.retry_forward()
        } else {
            step.retry_backward(self.attempts)
        })
    }
}

pub(crate) fn build(plan: &[Planned]) -> Result<Saga, Error> {
    let mut saga = Saga::builder("scenario");
    for planned in plan {
        saga = saga.step(planned.step()?);
    }
    saga.build()
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Booking {
    label: String,
    /// A step can only ask for earlier results by name.
    after: Vec<String>,
}

pub(crate) struct Bookings(Provider);

impl Bookings {
    pub(crate) fn new(provider: &Provider) -> Arc<Self> {
        Arc::new(Self(provider.clone()))
    }

    #[saga_step(resource = "book-step", compensate = cancel)]
    pub(crate) async fn book(
        &self,
        _tx: &mut FencedTransaction,
        step: StepInput<Booking>,
    ) -> Result<String, HandlerError> {
        let mut event = event("run", &step);
        for name in &step.input.after {
            event.results.insert(name.clone(), step.result(name)?);
        }
        self.0.report(event).await
    }

    async fn cancel(
        &self,
        _tx: &mut FencedTransaction,
        step: StepInput<Booking>,
    ) -> Result<(), HandlerError> {
        let mut event = event("cancel", &step);
        event.result = step.own_result()?;
        self.0.report(event).await.map(drop)
    }
}

fn event(handler: &'static str, step: &StepInput<Booking>) -> Event {
    let label = step.input.label.as_str().into();
    Event::of_branch(handler, step.xid(), step.branch(), label)
}
