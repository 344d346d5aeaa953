//! Tests which calls unfenced handlers receive, and what is reported to the coordinator.

use accede_link::context::{TransactionContext, scope};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::*;
use crate::{
    RefusalCode,
    engine::tests::registrar::{Event, ScriptedResponse, TestRegistrar},
    modes::{
        served::Finish,
        tcc::{HandlerError, Tcc, TccAction},
    },
};

#[derive(Debug, Serialize, Deserialize)]
struct Book {
    seat: u32,
}

#[derive(Debug, thiserror::Error)]
enum BookError {
    #[error("taken")]
    Taken,
    #[error(transparent)]
    Accede(#[from] Error),
}

/// A fake external service, such as an airline's HTTP API.
#[derive(Default)]
struct Airline {
    calls: Mutex<Vec<String>>,
    taken: Mutex<bool>,
    never_answers: Mutex<bool>,
    try_started: Notify,
    next_error: Mutex<Option<HandlerError>>,
}

impl Airline {
    fn record_call(&self, what: &str, tx: &Unfenced, seat: u32) -> Result<(), HandlerError> {
        let call = format!("{what} {seat} for branch {} of {}", tx.branch(), tx.xid());
        self.calls.lock().push(call);
        self.next_error.lock().take().map_or(Ok(()), Err)
    }
}

struct BookSeat(Arc<Airline>);

impl TccAction for BookSeat {
    type Transaction = Unfenced;
    type Arguments = Book;
    type Output = u32;
    type Error = BookError;

    fn resource(&self) -> &str {
        "airline.book"
    }

    async fn try_it(&self, tx: &mut Unfenced, book: Book) -> Result<u32, BookError> {
        let recorded = self.0.record_call("book", tx, book.seat);
        assert!(recorded.is_ok(), "only confirm and cancel are made to fail");
        self.0.try_started.notify_one();
        if *self.0.never_answers.lock() {
            std::future::pending::<()>().await;
        }
        if *self.0.taken.lock() {
            return Err(BookError::Taken);
        }
        Ok(book.seat)
    }

    async fn confirm(&self, tx: &mut Unfenced, book: Book) -> Result<(), HandlerError> {
        self.0.record_call("confirm", tx, book.seat)
    }

    async fn cancel(&self, tx: &mut Unfenced, book: Book) -> Result<(), HandlerError> {
        self.0.record_call("cancel", tx, book.seat)
    }
}

struct Fixture {
    airline: Arc<Airline>,
    registrar: Arc<TestRegistrar>,
    book: Tcc<Book, BookError, u32>,
    finish: Arc<dyn Finish>,
}

fn fixture() -> Fixture {
    let airline = Arc::new(Airline::default());
    let registrar = Arc::new(TestRegistrar::default());
    let book = Tcc::new(BookSeat(Arc::clone(&airline)));
    let finish = book
        .unbound()
        .bind(&Pools::default(), None, Arc::clone(&registrar) as _)
        .expect("it needs no database");
    Fixture {
        airline,
        registrar,
        book,
        finish,
    }
}

fn xid() -> Xid {
    Xid::from_u64(1 << 30).expect("not zero")
}

async fn inside<F: Future>(work: F) -> F::Output {
    scope(Some(TransactionContext::new(xid())), work).await
}

fn rollback_job(policy: UndoPolicy) -> Job {
    Job::RollBack {
        was_done: false,
        policy,
    }
}

impl Fixture {
    async fn finish(&self, job: Job) -> Result<(), PhaseTwoError> {
        let key = BranchKey {
            xid: xid(),
            branch: 1,
        };
        let payload = br#"{"version":1,"arguments":{"seat":7}}"#;
        let ended = self.finish.finish(key, job, payload).await;
        ended.map(|ended| assert_eq!(ended, Ended::Finished))
    }

    fn calls(&self) -> Vec<String> {
        std::mem::take(&mut self.airline.calls.lock())
    }
}

fn expected_call(what: &str) -> Vec<String> {
    vec![format!("{what} 7 for branch 1 of {}", xid())]
}

#[tokio::test]
async fn handlers_receive_xid_and_branch_number() {
    let f = fixture();
    let seat = inside(f.book.call(Book { seat: 7 })).await;
    assert_eq!(seat.expect("booked"), 7);
    assert_eq!(f.calls(), expected_call("book"));
    let registered = Event::Registered(xid(), 1, 0);
    assert_eq!(
        f.registrar.take_events(),
        [registered, Event::Done(xid(), 1)]
    );
    f.finish(Job::Commit).await.expect("confirmed");
    assert_eq!(f.calls(), expected_call("confirm"));
    f.finish(rollback_job(UndoPolicy::Check))
        .await
        .expect("cancelled");
    assert_eq!(f.calls(), expected_call("cancel"));
    // An operator accepts the current state, so no handler runs.
    let accepted = f.finish(rollback_job(UndoPolicy::AcceptCurrent)).await;
    accepted.expect("nothing to do");
    assert!(f.calls().is_empty());
}

#[tokio::test]
async fn failed_or_dropped_try_reports_that_the_transaction_must_roll_back() {
    let f = fixture();
    *f.airline.taken.lock() = true;
    let error = inside(f.book.call(Book { seat: 7 })).await;
    assert!(matches!(error, Err(BookError::Taken)));
    let registered = Event::Registered(xid(), 1, 0);
    let expected = [registered, Event::Doomed(xid(), 1)];
    assert_eq!(f.registrar.take_events(), expected);

    // The caller drops the call while the try is still running.
    *f.airline.never_answers.lock() = true;
    let mut call = Box::pin(inside(f.book.call(Book { seat: 7 })));
    f.airline.try_started.notified().await;
    tokio::select! {
        biased;
        _ = &mut call => panic!("the try should never return"),
        () = f.airline.try_started.notified() => {}
    }
    drop(call);
    let registered = Event::Registered(xid(), 2, 0);
    let expected = [registered, Event::Doomed(xid(), 2)];
    assert_eq!(f.registrar.take_events(), expected);
}

#[tokio::test]
async fn try_does_not_run_when_registration_is_refused() {
    let f = fixture();
    f.registrar
        .answer(ScriptedResponse::Refuse(RefusalCode::AlreadyDecided));
    let error = inside(f.book.call(Book { seat: 7 })).await;
    assert!(matches!(error, Err(BookError::Accede(Error::Refused(_)))));
    let outside = f.book.call(Book { seat: 7 }).await;
    assert!(matches!(
        outside,
        Err(BookError::Accede(Error::NoTransaction { .. }))
    ));
    assert!(f.calls().is_empty());
}

#[tokio::test]
async fn handler_error_kind_decides_between_retry_and_stuck() {
    let f = fixture();
    *f.airline.next_error.lock() = Some(HandlerError::retry("busy"));
    let result = f.finish(Job::Commit).await;
    assert!(matches!(result, Err(PhaseTwoError::Failed { reason }) if reason == "busy"));
    *f.airline.next_error.lock() = Some(HandlerError::definite("bankrupt"));
    let result = f.finish(rollback_job(UndoPolicy::Check)).await;
    assert!(matches!(result, Err(PhaseTwoError::Stuck { reason, .. }) if reason == "bankrupt"));
    *f.airline.next_error.lock() = Some(sqlx::Error::PoolTimedOut.into());
    let result = f.finish(Job::Commit).await;
    assert!(matches!(result, Err(PhaseTwoError::Failed { .. })));
}
