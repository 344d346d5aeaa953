//! Tests held branches, with the test in the proxy's place.

use std::time::{Duration, Instant};

use accede_proto::{
    retryable,
    v1::{
        self, Action, Decision, Empty, branch_event::Body as EventBody,
        branch_finished::Result as End, branch_request::Body as RequestBody, refusal::Code,
        standing::State,
    },
};
use accede_rm_agent::{
    AgentLimits, Error, RmAgent,
    proxied::{
        Mode, Proxied,
        held::{HeldBranch, Hold, Order, Vote},
    },
};
use accede_test_servers::{
    postgres::Postgres,
    scripted::{Connection, Coordinator, soon},
};
use sqlx::{AssertSqlSafe, Connection as _, PgConnection};

use super::{RESOURCE, finished, limits, number, servers::Server, xa::attached, xid};

const FENCES: &str = "SELECT count(*) FROM accede_fence";

/// An agent as the proxy has it, and the coordinator's end of its session.
struct Replica {
    url: String,
    proxied: Proxied,
    connection: Connection,
    _running: (RmAgent, Coordinator),
}

/// A held branch, and its local transaction.
struct Session {
    branch: HeldBranch,
    database: PgConnection,
    begun: Instant,
}

fn held() -> EventBody {
    EventBody::Held(v1::Held {
        branch: 1,
        give_up_ms: 20_000,
        ..v1::Held::default()
    })
}

fn decided(decision: Decision) -> EventBody {
    EventBody::Refusal(v1::Refusal {
        code: Code::AlreadyDecided.into(),
        decision: decision.into(),
        ..v1::Refusal::default()
    })
}

/// The next request, apart from the periodic questions about open branches.
async fn next(connection: &mut Connection) -> v1::BranchRequest {
    loop {
        let request = connection.next_but_searches().await;
        if !matches!(request.body, Some(RequestBody::AskStanding(_))) {
            return request;
        }
    }
}

fn order(xid: u64, action: Action) -> v1::Order {
    v1::Order {
        xid,
        branch: 1,
        resource: RESOURCE.into(),
        mode: v1::Mode::Xa.into(),
        action: action.into(),
        ..v1::Order::default()
    }
}

impl Replica {
    async fn start(url: &str) -> Self {
        Self::start_with(url, limits()).await
    }

    async fn start_with(url: &str, limits: AgentLimits) -> Self {
        let (coordinator, agent, connection) = attached::<Postgres>(url, limits).await;
        Self {
            url: url.to_owned(),
            proxied: Proxied::new(agent.postgres_pool(RESOURCE).expect("known"), Mode::Xa),
            connection,
            _running: (agent, coordinator),
        }
    }

    /// Tries to hold a branch. Each request gets the next of these responses.
    async fn try_hold(&mut self, number: u64, responses: &[EventBody]) -> Result<Hold, Error> {
        let respond = async {
            for response in responses {
                let request = next(&mut self.connection).await;
                assert!(
                    matches!(request.body, Some(RequestBody::Hold(_))),
                    "{request:?}"
                );
                self.connection.answer(request.tag, response.clone()).await;
            }
        };
        tokio::join!(
            self.proxied.hold(xid(number), false, "here".into()),
            respond
        )
        .0
    }

    /// Holds a branch that decrements the stock of product `number`.
    #[expect(clippy::disallowed_methods, reason = "the proxy's clock")]
    async fn hold(&mut self, number: u64) -> Session {
        let Ok(Hold::Here(branch)) = self.try_hold(number, &[held()]).await else {
            panic!("not held here");
        };
        let mut database = PgConnection::connect(&self.url).await.expect("connects");
        let work = format!("BEGIN; UPDATE stock SET count = count - 1 WHERE product = {number}");
        sqlx::raw_sql(AssertSqlSafe(work))
            .execute(&mut database)
            .await
            .expect("updates");
        Session {
            branch,
            database,
            begun: Instant::now(),
        }
    }

    async fn send(&self, number: u64, action: Action) {
        self.connection
            .answer(0, EventBody::Order(order(number, action)))
            .await;
    }

    async fn response(&mut self) -> End {
        finished(next(&mut self.connection).await)
            .result
            .expect("a result")
    }

    async fn order(&mut self, number: u64, action: Action) -> End {
        self.send(number, action).await;
        self.response().await
    }
}

impl Session {
    /// Waits for the order to prepare or to commit, and carries it out.
    async fn end(&mut self) -> Result<(), sqlx::Error> {
        soon(self.branch.order()).await;
        let ending = self.branch.ending(self.begun, false).await;
        let ending = ending.expect("statements");
        let ended = sqlx::raw_sql(AssertSqlSafe(ending.join("; "))).execute(&mut self.database);
        ended.await.map(drop)
    }
}

#[tokio::test]
async fn prepared_branch_is_found_and_committed_whatever_its_holder_reports() {
    let mut postgres = <Postgres as Server>::start().await;
    let url = postgres.stock().await;
    let (mut holder, mut other) = (Replica::start(&url).await, Replica::start(&url).await);
    for (number, vote) in [(1, Vote::Yes), (2, Vote::Unknown("lost".into()))] {
        let mut session = holder.hold(number).await;
        holder.send(number, Action::Prepare).await;
        session.end().await.expect("prepares");
        session.branch.vote(vote);
        assert_eq!(holder.response().await, End::Prepared(Empty {}));
        for replica in [&mut holder, &mut other] {
            assert_eq!(
                replica.order(number, Action::Prepare).await,
                End::Prepared(Empty {})
            );
        }
        assert_eq!(
            other.order(number, Action::Commit).await,
            End::Finished(Empty {})
        );
    }

    // A rollback that arrives during the prepare waits for the vote.
    let mut session = holder.hold(3).await;
    holder.send(3, Action::Prepare).await;
    soon(session.branch.order()).await;
    assert_eq!(
        holder.order(3, Action::RollBack).await,
        End::InProgress(Empty {})
    );
    session.end().await.expect("prepares");
    session.branch.vote(Vote::Yes);
    assert_eq!(holder.response().await, End::Finished(Empty {}));
    assert_eq!(
        (Postgres::taken(&url).await, Postgres::prepared(&url).await),
        (2, 0)
    );
}

#[tokio::test]
async fn branch_commits_last_or_is_fenced_off_without_prepared_transactions() {
    let mut postgres = Postgres::start();
    let url = postgres.stock().await;
    let (mut holder, mut other) = (Replica::start(&url).await, Replica::start(&url).await);
    holder.proxied.check_held(true).await.expect("needs none");
    let refused = holder.proxied.check_held(false).await;
    assert!(
        matches!(refused, Err(Error::PreparedOff { .. })),
        "{refused:?}"
    );

    let mut session = holder.hold(1).await;
    holder.send(1, Action::CommitOnePhase).await;
    session.end().await.expect("commits");
    session.branch.vote(Vote::Yes);
    assert_eq!(holder.response().await, End::Finished(Empty {}));
    assert_eq!(
        other.order(1, Action::CommitOnePhase).await,
        End::Finished(Empty {})
    );

    for (number, action) in [(2, Action::CommitOnePhase), (3, Action::RollBack)] {
        let mut session = holder.hold(number).await;
        let end = other.order(number, action).await;
        assert_eq!(
            matches!(end, End::Finished(_)),
            action == Action::RollBack,
            "{end:?}"
        );
        holder.send(number, Action::CommitOnePhase).await;
        let error = session.end().await.expect_err("fenced off");
        session.branch.vote(Vote::Unknown(error.to_string()));
        assert!(matches!(holder.response().await, End::Refused(_)));
    }
    assert_eq!(Postgres::taken(&url).await, 1);
}

#[tokio::test]
async fn votes_that_leave_no_fence_are_repeated_from_memory() {
    let mut postgres = <Postgres as Server>::start().await;
    let url = postgres.stock().await;
    let mut holder = Replica::start(&url).await;
    let no = Vote::No {
        why: "a conflict".into(),
        is_retryable: true,
    };
    let refused = End::Refused(v1::PhaseTwoFailure {
        reason: retryable::reason("a conflict".into(), true),
        ..Default::default()
    });
    for (number, action, vote, end) in [
        (1, Action::Prepare, Vote::ReadOnly, End::Finished(Empty {})),
        (
            2,
            Action::CommitOnePhase,
            Vote::ReadOnly,
            End::Finished(Empty {}),
        ),
        (3, Action::RollBack, Vote::Yes, End::Finished(Empty {})),
        (4, Action::Prepare, no, refused),
    ] {
        let mut session = holder.hold(number).await;
        holder.send(number, action).await;
        soon(session.branch.order()).await;
        session.branch.vote(vote);
        assert_eq!(holder.response().await, end);
        assert_eq!(holder.order(number, action).await, end);
        assert_eq!(
            holder.order(number, Action::RollBack).await,
            End::Finished(Empty {})
        );
    }
    assert_eq!(number(&url, FENCES).await, 0);

    // A branch that is dropped dooms its transaction, and only the database knows its fate.
    drop(holder.hold(5).await);
    let doomed = next(&mut holder.connection).await;
    assert!(
        matches!(doomed.body, Some(RequestBody::Doomed(_))),
        "{doomed:?}"
    );
    assert!(matches!(
        holder.order(5, Action::Prepare).await,
        End::Refused(_)
    ));
    assert_eq!(number(&url, FENCES).await, 1);
}

#[tokio::test]
async fn hold_waits_for_a_requested_commit_and_reports_an_old_coordinator() {
    let mut postgres = Postgres::start();
    let mut replica = Replica::start(&postgres.stock().await).await;
    let committing = [
        Decision::Unspecified,
        Decision::Unspecified,
        Decision::Commit,
    ]
    .map(decided);
    assert!(matches!(
        replica.try_hold(1, &committing).await,
        Ok(Hold::Committed)
    ));
    assert!(
        replica
            .try_hold(2, &[decided(Decision::RollBack)])
            .await
            .is_err()
    );

    let elsewhere = EventBody::Held(v1::Held {
        holder: Some(v1::Holder {
            data: "there".into(),
        }),
        ..v1::Held::default()
    });
    let hold = replica.try_hold(3, &[elsewhere]).await;
    assert!(!format!("{hold:?}").contains("there"));
    assert!(matches!(hold, Ok(Hold::Elsewhere(holder)) if holder == "there"));
}

#[tokio::test]
async fn orders_reach_their_holders_despite_a_late_registration_and_the_concurrency_limit() {
    let mut postgres = Postgres::start();
    let one_at_a_time = AgentLimits {
        kept_open: 1,
        ..limits()
    };
    let mut holder = Replica::start_with(&postgres.stock().await, one_at_a_time).await;
    let mut slow = holder.hold(1).await;
    holder.send(1, Action::Prepare).await;
    soon(slow.branch.order()).await;

    let connection = &mut holder.connection;
    let order_first = async {
        let request = next(connection).await;
        for _ in 0..2 {
            connection
                .answer(0, EventBody::Order(order(2, Action::Prepare)))
                .await;
        }
        assert_eq!(
            finished(next(connection).await).result,
            Some(End::InProgress(Empty {}))
        );
        connection.answer(request.tag, held()).await;
    };
    let (hold, ()) = tokio::join!(
        holder.proxied.hold(xid(2), false, "here".into()),
        order_first
    );
    let Ok(Hold::Here(mut branch)) = hold else {
        panic!("not held here");
    };
    assert_eq!(soon(branch.order()).await, Order::Prepare);

    let mut victim = holder.hold(3).await;
    let roll_back = v1::Order {
        is_deadlock: true,
        ..order(3, Action::RollBack)
    };
    holder
        .connection
        .answer(0, EventBody::Order(roll_back))
        .await;
    assert_eq!(
        soon(victim.branch.order()).await,
        Order::RollBack { is_deadlock: true }
    );
}

#[tokio::test]
async fn doom_waits_for_the_coordinator_and_a_missed_rollback_is_noticed() {
    let mut postgres = Postgres::start();
    let mut holder = Replica::start(&postgres.stock().await).await;
    let session = holder.hold(1).await;
    let mut doom = Box::pin(session.branch.doom("a deadlock".into(), true));
    assert!(
        tokio::time::timeout(Duration::from_millis(50), &mut doom)
            .await
            .is_err()
    );
    for _ in 0..2 {
        let request = next(&mut holder.connection).await;
        let is_marked = |doomed: &v1::BranchDoomed| retryable::is_marked(&doomed.detail);
        assert!(matches!(&request.body, Some(RequestBody::Doomed(doomed)) if is_marked(doomed)));
        holder
            .connection
            .answer(request.tag, EventBody::Accepted(Empty {}))
            .await;
    }
    soon(doom).await;

    let mut session = holder.hold(2).await;
    let request = holder.connection.next_but_searches().await;
    assert!(matches!(request.body, Some(RequestBody::AskStanding(ask)) if ask.xids == [2]));
    let states = vec![State::RollingBack.into()];
    holder
        .connection
        .answer(request.tag, EventBody::Standing(v1::Standing { states }))
        .await;
    assert_eq!(
        soon(session.branch.order()).await,
        Order::RollBack { is_deadlock: false }
    );
}
