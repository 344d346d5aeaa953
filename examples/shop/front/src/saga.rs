//! Places an order as a saga. The coordinator runs the steps in sequence, and continues even if the
//! front is down. Each step commits immediately; if one fails, the others are compensated.

use std::time::Duration;

use accede::client::{RollBackCause, Saga, SagaError, Step};
use shop_api::{
    steps::{
        Line, ORDER, Seen, TAKE_GOODS, TAKE_MONEY, TakeGoods, TakeMoney, WRITE_DOWN, WriteDown,
        WrittenDown,
    },
    v1::{PlaceOrderRequest, PlaceOrderResponse},
};
use tonic::Status;

use crate::{Shop, ShopError};

pub(crate) async fn place(
    shop: &Shop,
    order: PlaceOrderRequest,
    timeout: Duration,
) -> Result<PlaceOrderResponse, ShopError> {
    let saga = plan(order, timeout)?;
    let done = saga.run(&shop.transactions).await?;
    let written: WrittenDown = done.result(ORDER)?;
    Ok(PlaceOrderResponse {
        order: written.order,
        xid: done.xid.to_string(),
        paid: written.paid,
    })
}

fn plan(order: PlaceOrderRequest, timeout: Duration) -> Result<Saga, accede::client::Error> {
    let PlaceOrderRequest {
        reference,
        user,
        items,
        observer,
        ..
    } = order;
    let mut observed = Observed {
        // The coordinator calls the demo's progress observer like any other service that runs a
        // step.
        url: observer.replacen("http://", "grpc://", 1),
        reference: reference.clone(),
        timeout,
        steps: Vec::new(),
        number: 0,
    };
    let mut lines = Vec::new();
    for (number, item) in (1..).zip(items) {
        let line = Line {
            product: item.product,
            count: item.count,
            taken_by: format!("stock-{number}"),
        };
        let take = TakeGoods {
            product: item.product,
            count: item.count,
        };
        observed.add("stock", Step::new(&line.taken_by, TAKE_GOODS).input(&take)?)?;
        lines.push(line);
    }
    // This step gets the prices from the stock steps, and passes the total to the account step.
    let order = WriteDown {
        reference,
        user,
        lines,
    };
    observed.add("order", Step::new(ORDER, WRITE_DOWN).input(&order)?)?;
    let money = TakeMoney { user };
    observed.add("account", Step::new("account", TAKE_MONEY).input(&money)?)?;
    let saga = Saga::builder("place-order").timeout(timeout);
    let saga = observed
        .steps
        .into_iter()
        .fold(saga, |saga, step| saga.step(step));
    saga.build()
}

/// The saga's steps. If the order asks for progress reports, each step is followed by one that
/// sends the report.
struct Observed {
    url: String,
    reference: String,
    timeout: Duration,
    steps: Vec<Step>,
    number: u32,
}

impl Observed {
    fn add(&mut self, name: &str, step: Step) -> Result<(), accede::client::Error> {
        // Only a definite failure ends the order. Other errors may be transient, so they are
        // retried.
        self.steps.push(step.retry_forward());
        self.number += 1;
        if self.url.is_empty() {
            return Ok(());
        }
        let seen = Seen {
            reference: self.reference.clone(),
            name: name.to_owned(),
            number: self.number,
        };
        let step = Step::callback(format!("seen-{}", self.number), &self.url);
        let step = step.input(&seen)?.attempt_timeout(self.timeout);
        self.steps.push(step.retry_forward());
        Ok(())
    }
}

/// Maps a saga error to the gRPC status that the customer gets.
pub(crate) fn status(error: SagaError) -> Status {
    match error {
        SagaError::RolledBack(back) if back.cause == RollBackCause::StepFailed => {
            // The detail is "STEP: REASON", such as "order: order … already exists".
            let (step, why) = back.detail.split_once(": ").unwrap_or(("", &back.detail));
            if step == ORDER {
                Status::already_exists(why)
            } else {
                Status::failed_precondition(why)
            }
        }
        SagaError::RolledBack(back) => Status::aborted(back.to_string()),
        SagaError::NotBegun(error) => error.into(),
        error @ SagaError::Unknown { .. } => Status::unknown(error.to_string()),
        error => Status::internal(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use accede::client::{PhaseTwo, RolledBack};
    use tonic::Code;

    use super::*;

    #[test]
    fn saga_errors_map_to_the_services_status_codes() {
        let back = |cause, detail: &str| {
            SagaError::RolledBack(RolledBack {
                xid: accede::client::Xid::from_u64(7).expect("an id"),
                cause,
                detail: detail.to_owned(),
                phase_two: PhaseTwo::Running,
            })
        };
        for (error, code, text) in [
            (
                back(
                    RollBackCause::StepFailed,
                    "order: order \"a\" already exists",
                ),
                Code::AlreadyExists,
                "order \"a\" already exists",
            ),
            (
                back(RollBackCause::StepFailed, "stock-2: product 3 is sold out"),
                Code::FailedPrecondition,
                "product 3 is sold out",
            ),
            (
                back(RollBackCause::TimedOut, ""),
                Code::Aborted,
                "timed out",
            ),
        ] {
            let status = status(error);
            assert_eq!(status.code(), code);
            assert!(status.message().contains(text), "{status}");
        }
    }
}
