//! Tests 3PC branches that have voted yes and get no order: what the agent asks the coordinator,
//! and how it acts on the response.

use accede_proto::v1::{AskStanding, PromisesSeen, Standing, standing::State};
use accede_rules::three_phase::{Knows, May, Phase, may};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use super::{super::database::*, *};
use crate::engine::phase_two::finish::{Ended, Job};
use crate::engine::tables::fence::Promise;
use crate::modes::served::Finish;

/// A 3PC participant that keeps its promises (yes votes) in memory.
#[derive(Default)]
struct MemoryParticipant {
    promises: Mutex<Vec<Promise>>,
    done: Mutex<Vec<(BranchKey, Knows, Vec<u8>)>>,
}

impl Finish for MemoryParticipant {
    fn mode(&self) -> Mode {
        Mode::ThreePhase
    }

    fn finish<'a>(
        &'a self,
        _: BranchKey,
        job: Job,
        _: &'a [u8],
    ) -> BoxFuture<'a, Result<Ended, PhaseTwoError>> {
        let ended = match job {
            Job::PreCommit => Ended::PreCommitted,
            Job::Commit | Job::RollBack { .. } | Job::Run | Job::Prepare | Job::CommitOnePhase => {
                Ended::Finished
            }
        };
        Box::pin(std::future::ready(Ok(ended)))
    }

    fn promises(
        &self,
        older_than: Duration,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<Promise>, PhaseTwoError>> {
        assert_eq!((older_than, limit), (TIMEOUT, quick().sweep_batch));
        Box::pin(std::future::ready(Ok(self.promises.lock().clone())))
    }

    fn resolve_without_order<'a>(
        &'a self,
        branch: BranchKey,
        knows: Knows,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<May, PhaseTwoError>> {
        let mut promises = self.promises.lock();
        let index = promises.iter().position(|promise| promise.key == branch);
        let index = index.expect("the promise exists");
        let phase = if promises[index].is_pre_committed {
            Phase::PreCommitted
        } else {
            Phase::Prepared
        };
        let allowed = may(phase, knows);
        match allowed {
            May::PreCommit => promises[index].is_pre_committed = true,
            May::Commit | May::Abort => drop(promises.remove(index)),
            May::Choose | May::Ask | May::Rest | May::Never => {}
        }
        self.done.lock().push((branch, knows, payload.to_vec()));
        let result = match allowed {
            May::Never => Err(PhaseTwoError::stuck("this cannot be")),
            allowed => Ok(allowed),
        };
        Box::pin(std::future::ready(result))
    }
}

/// A test must answer the agent's question within this, or the answer counts as silence.
const TIMEOUT: Duration = Duration::from_millis(1_500);

struct Fixture {
    agent: Agent,
    connection: Connection,
    participant: Arc<MemoryParticipant>,
}

async fn fixture() -> Fixture {
    let participant = Arc::<MemoryParticipant>::default();
    let action = Participant::Action {
        finish: Arc::clone(&participant) as _,
        database: None,
    };
    let limits = AgentLimits {
        three_phase_timeout: TIMEOUT,
        ..quick()
    };
    let resources = vec![("account.pay", action)];
    let mut agent = start_with(resources, limits, session_limits())
        .await
        .expect("starts");
    let mut connection = agent.coordinator.session().await;
    connection.open().await;
    agent.until_attached(0).await;
    Fixture {
        agent,
        connection,
        participant,
    }
}

fn promise(number: u64, is_pre_committed: bool) -> Promise {
    Promise {
        key: BranchKey {
            xid: xid(number),
            branch: 1,
        },
        is_pre_committed,
        age: Duration::from_secs(60),
        payload: number.to_string().into_bytes(),
    }
}

impl Fixture {
    /// Returns the agent's next query about the state of transactions.
    async fn question(&mut self) -> (u64, AskStanding) {
        loop {
            let request = self.connection.next().await;
            match request.body {
                Some(RequestBody::AskStanding(asked)) => return (request.tag, asked),
                Some(RequestBody::PromisesSeen(_)) => {}
                other => panic!("expected a question, got {other:?}"),
            }
        }
    }

    /// Returns the agent's next report on waiting 3PC branches, and leaves its queries about their
    /// transactions unanswered.
    async fn seen(&mut self) -> PromisesSeen {
        loop {
            let request = self.connection.next().await;
            match request.body {
                Some(RequestBody::AskStanding(_)) => {}
                Some(RequestBody::PromisesSeen(seen)) => {
                    assert_eq!((request.tag, &*seen.resource), (0, "account.pay"));
                    return seen;
                }
                other => panic!("expected figures, got {other:?}"),
            }
        }
    }

    async fn answer(&mut self, state: State) -> Vec<u64> {
        let (tag, asked) = self.question().await;
        assert_eq!(asked.resource, "account.pay");
        let states = asked.xids.iter().map(|_| state.into()).collect();
        let standing = EventBody::Standing(Standing { states });
        self.connection.answer(tag, standing).await;
        asked.xids
    }

    fn status(&self) -> super::super::ResourceStatus {
        self.agent.running.status().resources[0].clone()
    }

    async fn until(&self, wanted: impl Fn(&super::super::ResourceStatus) -> bool) {
        soon_true(|| wanted(&self.status())).await;
    }

    /// Returns the branches that the participant was asked to advance without an order since the
    /// last call.
    fn done(&self) -> Vec<(u64, Knows, Vec<u8>)> {
        let done = std::mem::take(&mut *self.participant.done.lock());
        let done = done.into_iter();
        done.map(|(key, knows, payload)| (key.xid.as_u64(), knows, payload))
            .collect()
    }
}

/// Checks what a prepared and a pre-committed 3PC branch do without an order when the coordinator
/// reports `state`.
async fn assert_reaction(state: State, knows: Knows) {
    let mut f = fixture().await;
    let both = [promise(1, false), promise(2, true)];
    f.participant.promises.lock().extend(both);
    assert_eq!(f.answer(state).await, [1, 2]);
    // The agent asks again about branches that are still unfinished, which shows that its first
    // poll is over.
    let left = |phase| {
        let allowed = may(phase, knows);
        !matches!(allowed, May::Commit | May::Abort)
    };
    let waits = u64::from(left(Phase::Prepared)) + u64::from(left(Phase::PreCommitted));
    if waits > 0 {
        f.question().await;
    }
    let acts = |phase| {
        let allowed = may(phase, knows);
        !matches!(allowed, May::Ask | May::Choose | May::Rest)
    };
    let phases = [(1, Phase::Prepared), (2, Phase::PreCommitted)];
    let expected: Vec<_> = phases
        .into_iter()
        .filter(|(_, phase)| acts(*phase))
        .map(|(number, _)| (number, knows, number.to_string().into_bytes()))
        .collect();
    soon_true(|| f.participant.done.lock().len() >= expected.len()).await;
    assert_eq!(f.done(), expected, "{knows:?}");
    let impossible = phases
        .iter()
        .filter(|(_, phase)| may(*phase, knows) == May::Never);
    let impossible = impossible.count() as u64;
    f.until(|status| status.impossible_promises == impossible)
        .await;
}

#[tokio::test]
async fn overdue_branches_follow_the_3pc_rules_for_each_transaction_state() {
    tokio::join!(
        assert_reaction(State::Undecided, Knows::Undecided),
        assert_reaction(State::PreCommitted, Knows::PreCommitted),
        assert_reaction(State::Committing, Knows::Committing),
        assert_reaction(State::RollingBack, Knows::RollingBack),
        assert_reaction(State::Unspecified, Knows::Silence),
    );
}

#[tokio::test]
async fn without_coordinator_pre_committed_branch_commits_and_prepared_one_waits() {
    let f = fixture().await;
    f.connection.fail("gone").await;
    f.agent.until_disconnected().await;
    let both = [promise(1, false), promise(2, true)];
    f.participant.promises.lock().extend(both);
    soon_true(|| f.participant.promises.lock().len() <= 1).await;
    assert_eq!(f.participant.promises.lock()[0].key.xid, xid(1));
    soon_true(|| f.agent.running.status().resources[0].promises == 1).await;
    let status = f.agent.running.status().resources[0].clone();
    assert_eq!((status.alone, status.impossible_promises), (1, 0));
    assert_eq!(status.promises_oldest, Duration::from_secs(60));
}

#[tokio::test]
async fn waiting_branches_are_reported_to_the_coordinator_until_none_remain() {
    let mut f = fixture().await;
    f.participant.promises.lock().push(promise(1, false));
    let seen = f.seen().await;
    assert_eq!((seen.waiting, seen.impossible, seen.alone), (1, 0, 0));
    assert_eq!(seen.oldest_ms, 60_000);
    // Add a pre-committed branch. It commits on its own, because the coordinator does not respond.
    f.participant.promises.lock().push(promise(2, true));
    let mut alone = 0;
    while alone == 0 {
        let seen = f.seen().await;
        assert_eq!(seen.waiting, 1);
        alone = seen.alone;
    }
    assert_eq!(alone, 1);
    f.participant.promises.lock().clear();
    let mut last = f.seen().await;
    while last.waiting > 0 {
        last = f.seen().await;
    }
    assert_eq!((last.oldest_ms, last.alone), (0, 0));
}

#[tokio::test]
async fn branch_unknown_to_the_coordinator_is_counted_as_impossible_and_left_alone() {
    for state in [State::NeverBegun, State::Forgotten] {
        let mut f = fixture().await;
        f.participant.promises.lock().push(promise(1, false));
        f.answer(state).await;
        f.until(|status| status.impossible_promises == 1).await;
        assert!(f.done().is_empty());
        assert_eq!(f.status().promises, 1);
        // The count of impossible branches returns to zero once an operator has removed the branch.
        f.participant.promises.lock().clear();
        f.until(|status| status.impossible_promises == 0).await;
    }
}

#[tokio::test]
async fn coordinator_response_with_too_few_states_counts_as_no_response() {
    let mut f = fixture().await;
    let both = [promise(1, false), promise(2, true)];
    f.participant.promises.lock().extend(both);
    let (tag, _) = f.question().await;
    let short = Standing {
        states: vec![State::RollingBack.into()],
    };
    f.connection.answer(tag, EventBody::Standing(short)).await;
    f.until(|status| status.alone == 1).await;
    assert_eq!(f.done(), [(2, Knows::Silence, b"2".to_vec())]);
}

#[tokio::test]
async fn pre_commit_order_gets_its_own_response_and_is_not_counted_as_commit() {
    let mut f = fixture().await;
    let of_promise = |action| Order {
        resource: "account.pay".into(),
        mode: Mode::ThreePhase.into(),
        ..order(7, action, 1)
    };
    send_order(&f.connection, of_promise(Action::PreCommit)).await;
    let answer = finished(f.connection.next().await);
    assert!(matches!(end(&answer), End::PreCommitted(_)), "{answer:?}");
    assert_eq!(f.status().committed, 0);
    send_order(&f.connection, of_promise(Action::Commit)).await;
    let answer = finished(f.connection.next().await);
    assert!(matches!(end(&answer), End::Finished(_)), "{answer:?}");
    assert_eq!(f.status().committed, 1);
}
