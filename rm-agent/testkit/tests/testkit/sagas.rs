//! Checks on every database that the kit passes correct saga steps and names the rule that each
//! faulty one violates.

mod travel;

use std::sync::{Arc, Mutex};

use accede_test_servers::{mariadb as mariadb_server, postgres as postgres_server};
use accede_testkit::{Broken, Report, Rule, TestKit};
use accede_tm_client::{Saga, Step};
use serde_json::json;

use travel::{Booking, Fault, on_each_database, postgres};

fn flight(number: u64) -> Step {
    // Each saga books a different number of seats.
    let seats = 2 + number as i64;
    let step = Step::new("flight", "flight.book").input(&Booking { seats });
    step.expect("small")
}

/// A saga whose steps run one after the other.
fn sequential_saga(number: u64) -> Saga {
    let saga = Saga::builder("trip")
        .step(flight(number))
        .step(Step::new("hotel", "hotel.book"))
        .step(Step::new("car", "car.rent").retry_backward(1))
        .build();
    saga.expect("a valid plan")
}

/// A saga that books the flight and the car concurrently, and then the hotel.
fn concurrent_saga(number: u64) -> Saga {
    let saga = Saga::builder("trip")
        .step(flight(number))
        .step(Step::new("car", "car.rent").at_once().retry_forward())
        .step(
            Step::new("hotel", "hotel.book")
                .after("flight")
                .after("car"),
        )
        .build();
    saga.expect("a valid plan")
}

fn assert_passed(database: &str, played: Result<Report, Broken>) -> Report {
    let report = played.unwrap_or_else(|broken| panic!("{database}: {broken}"));
    assert!(
        report.committed > 20 && report.rolled_back > 20,
        "{database}: {report:?}"
    );
    assert!(report.compensated > 20, "{database}: {report:?}");
    report
}

/// Returns the violation that the kit reports for this fault on each database.
async fn violation(fault: Fault) -> Vec<Broken> {
    let mut all = Vec::new();
    for (database, trial) in on_each_database(fault).await {
        let Err(broken) = trial.run(sequential_saga).await else {
            panic!("{database}: {fault:?} is not found");
        };
        let text = format!("{database}: {broken}");
        assert!(broken.seed > 0, "{text}");
        assert!(text.contains("ACCEDE_TESTKIT_SEED="), "{text}");
        assert!(text.contains("of transaction 0: "), "{text}");
        all.push(broken);
    }
    all
}

#[tokio::test]
async fn correct_sequential_steps_pass() {
    for (database, trial) in on_each_database(Fault::None).await {
        let report = assert_passed(database, trial.run(sequential_saga).await);
        assert_eq!(report.cases, 200, "{database}");
    }
}

#[tokio::test]
async fn correct_concurrent_steps_pass() {
    for (database, trial) in on_each_database(Fault::None).await {
        // The saga books one hotel bed per flight seat, so the numbers of seats and beds must stay
        // equal.
        let trial = trial.cases(100).invariant(|seen| {
            let numbers = seen.split(|c: char| !c.is_ascii_digit());
            let numbers: Vec<i64> = numbers.filter_map(|n| n.parse().ok()).collect();
            let same = numbers[1] == numbers[2];
            same.then_some(())
                .ok_or_else(|| format!("seats and beds: {seen}"))
        });
        assert_passed(database, trial.run(concurrent_saga).await);
    }
}

#[tokio::test]
async fn incomplete_compensation_is_detected() {
    for broken in violation(Fault::Forgets).await {
        let Rule::Compensated(call) = &broken.rule else {
            panic!("{broken}");
        };
        assert!(call.call.contains("the compensation of step \"hotel\""));
        assert!(call.expected.contains("(hotel,50)"), "{broken}");
    }
}

#[tokio::test]
async fn write_outside_the_local_transaction_is_detected() {
    // A statement that a crashed handler sent may take effect during a later call, so several rules
    // can fail.
    for broken in violation(Fault::BooksOutside).await {
        assert!(
            matches!(
                broken.rule,
                Rule::SameAsUndisturbed { .. } | Rule::Compensated(_) | Rule::TooLate(_)
            ),
            "{broken}"
        );
    }
    for broken in violation(Fault::CancelsOutside).await {
        assert!(
            matches!(broken.rule, Rule::Compensated(_) | Rule::TooLate(_)),
            "{broken}"
        );
    }
}

#[tokio::test]
async fn permanently_failing_compensation_is_detected() {
    for broken in violation(Fault::Refuses).await {
        let Rule::Finishes(reason) = &broken.rule else {
            panic!("{broken}");
        };
        assert!(reason.contains("\"hotel\" of transaction"), "{reason}");
        assert!(reason.ends_with(": the beds are made"), "{reason}");
    }
}

#[tokio::test]
async fn step_that_reads_process_memory_instead_of_earlier_step_results_is_detected() {
    for broken in violation(Fault::Remembers).await {
        assert!(
            matches!(broken.rule, Rule::SameAsUndisturbed { .. }),
            "{broken}"
        );
    }
}

#[tokio::test]
async fn invalid_plan_is_detected_before_faults_are_injected() {
    // The hotel step reads the flight's result, but does not depend on that step.
    let saga = |number| {
        let saga = Saga::builder("trip")
            .step(flight(number))
            .step(Step::new("hotel", "hotel.book").at_once())
            .build();
        saga.expect("a valid plan")
    };
    let broken = postgres::trial(Fault::None).await.run(saga).await;
    let broken = broken.expect_err("the step lacks the result");
    assert!(matches!(broken.rule, Rule::Completes(_)), "{broken}");
    assert!(
        broken
            .to_string()
            .contains("put it after that one in the plan")
    );
    assert_eq!(broken.seed, 0);

    let saga = |_| {
        let step = Step::new("boat", "boat.book")
            .input(&json!(1))
            .expect("small");
        let saga = Saga::builder("trip").step(step).build();
        saga.expect("a valid plan")
    };
    let broken = postgres::trial(Fault::None).await.run(saga).await;
    let text = broken.expect_err("there is no boat").to_string();
    assert!(
        text.contains("\"boat.book\", which the trial does not know"),
        "{text}"
    );
}

#[tokio::test]
async fn saga_step_is_refused_by_a_kit_without_a_database_or_if_already_in_use() {
    let (kit, pool, _) = postgres::kit().await;
    let travel = Arc::new(postgres::Travel {
        fault: Fault::None,
        pool,
        last_flight: Mutex::default(),
    });
    let step = postgres::Travel::rent_car_step(&travel);
    let refused = TestKit::without_database().saga([&step]);
    let text = refused.expect_err("it has none").to_string();
    assert!(text.contains("participates through a callback"), "{text}");
    kit.saga([&step]).expect("bound");
    let text = kit.saga([&step]).expect_err("bound already").to_string();
    assert!(text.contains("served by another agent"), "{text}");
}
