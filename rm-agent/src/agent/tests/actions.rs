//! Tests how actions are announced alongside databases, and what finishes their branches.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use super::{super::database::*, *};
use crate::engine::phase_two::finish::{Ended, Job};
use crate::modes::served::Finish;

/// An action that records its calls and returns the result that the test has set.
struct Recorder {
    asked: Mutex<Vec<(BranchKey, Job, Vec<u8>)>>,
    result: Mutex<Result<Ended, PhaseTwoError>>,
}

impl Finish for Recorder {
    fn mode(&self) -> Mode {
        Mode::Tcc
    }

    fn finish<'a>(
        &'a self,
        branch: BranchKey,
        job: Job,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<Ended, PhaseTwoError>> {
        self.asked.lock().push((branch, job, payload.to_vec()));
        Box::pin(std::future::ready(self.result.lock().clone()))
    }
}

struct Fixture {
    _agent: Agent,
    connection: Connection,
    recorder: Arc<Recorder>,
    announced: Vec<(String, usize)>,
}

async fn fixture(database: &Arc<Fake>) -> Fixture {
    let recorder = Arc::new(Recorder {
        asked: Mutex::default(),
        result: Mutex::new(Ok(Ended::Finished)),
    });
    let action = Participant::Action {
        finish: Arc::clone(&recorder) as _,
        database: Some(Arc::clone(database) as _),
    };
    let resources = vec![
        ("stock-db", Participant::Database(Arc::clone(database) as _)),
        ("account.freeze", action),
    ];
    let mut agent = start_with(resources, quick(), session_limits())
        .await
        .expect("starts");
    let mut connection = agent.coordinator.session().await;
    let mut open = connection.open().await;
    // The first session may announce only the resource whose database check finished first, so wait
    // for a session that announces both.
    while open.resources.len() < 2 {
        connection = agent.coordinator.session().await;
        open = connection.open().await;
    }
    agent.until_attached(0).await;
    agent.until_attached(1).await;
    let announced = open.resources.into_iter();
    let mut announced: Vec<_> = announced
        .map(|announced| (announced.name, announced.database_id.len()))
        .collect();
    announced.sort();
    Fixture {
        _agent: agent,
        connection,
        recorder,
        announced,
    }
}

fn of_action(action: Action, payload: &'static [u8]) -> Order {
    Order {
        resource: "account.freeze".into(),
        mode: Mode::Tcc.into(),
        payload: Bytes::from_static(payload),
        ..order(7, action, 2)
    }
}

#[tokio::test]
async fn action_is_announced_without_database_id_and_handlers_get_the_payload() {
    let database = Fake::new(1);
    let mut f = fixture(&database).await;
    assert_eq!(
        f.announced,
        [
            ("account.freeze".to_owned(), 0),
            ("stock-db".to_owned(), 16)
        ]
    );
    send_order(&f.connection, of_action(Action::Commit, b"five")).await;
    let answer = finished(f.connection.next().await);
    assert!(matches!(end(&answer), End::Finished(_)), "{answer:?}");
    assert_eq!(answer.resource, "account.freeze");

    let problem = PhaseTwoError::stuck("the account is closed");
    *f.recorder.result.lock() = Err(problem);
    send_order(&f.connection, of_action(Action::RollBack, b"five")).await;
    let answer = finished(f.connection.next().await);
    assert!(
        matches!(end(&answer), End::Stuck(stuck) if stuck.reason == "the account is closed"),
        "{answer:?}"
    );
    let branch = BranchKey {
        xid: xid(7),
        branch: 1,
    };
    let back = Job::RollBack {
        was_done: true,
        policy: UndoPolicy::Check,
    };
    let asked = f.recorder.asked.lock().clone();
    assert_eq!(
        asked,
        [
            (branch, Job::Commit, b"five".to_vec()),
            (branch, back, b"five".to_vec())
        ]
    );
    assert!(
        database.done.lock().is_empty(),
        "the database is not involved"
    );
}

#[tokio::test]
async fn order_in_wrong_mode_fails_without_running() {
    let mut f = fixture(&Fake::new(1)).await;
    for wrong in [
        Order {
            mode: Mode::At.into(),
            ..of_action(Action::Commit, b"")
        },
        Order {
            mode: Mode::Tcc.into(),
            ..order(7, Action::Commit, 1)
        },
    ] {
        send_order(&f.connection, wrong).await;
        let answer = finished(f.connection.next().await);
        assert!(
            matches!(end(&answer), End::Failed(failed) if failed.reason.contains("another mode")),
            "{answer:?}"
        );
    }
    assert!(f.recorder.asked.lock().is_empty());
}
