//! Tests databases that come up late or belong to another cluster.

use accede_proto::v1::{Refusal, refusal::Code};

use super::*;
use crate::registrar::{RefusalCode, Registrar as _, Registration};

#[tokio::test]
async fn database_that_starts_late_is_announced_once_reachable() {
    let (up, late) = (Fake::new(1), Fake::new(2));
    late.set_up(false);
    let mut agent = start(
        &[("stock-db", &up), ("late-db", &late)],
        quick(),
        session_limits(),
    )
    .await
    .expect("starts");
    let mut connection = agent.coordinator.session().await;
    let open = connection.open().await;
    assert_eq!(open.agent_name, "stock@here");
    assert!(open.cluster_id.is_empty());
    assert_eq!(open.resources.len(), 1);
    assert_eq!(open.resources[0].name, "stock-db");
    assert_eq!(open.resources[0].database_id.as_ref(), [1; 16]);
    agent.until_attached(0).await;
    assert_eq!(up.cluster(), Some(CLUSTER), "claimed");
    assert!(!agent.running.status().is_ready());

    late.set_up(true);
    let mut connection = agent.coordinator.session().await;
    let again = connection.open().await;
    assert_eq!(again.agent, open.agent, "the same process");
    assert_eq!(again.cluster_id.as_ref(), CLUSTER);
    let names: Vec<_> = again.resources.iter().map(|r| r.name.as_str()).collect();
    assert_eq!(names, ["stock-db", "late-db"]);
    agent.until_attached(1).await;
    soon(async {
        while !agent.running.status().is_ready() {
            tokio::task::yield_now().await;
        }
    })
    .await;
}

#[tokio::test]
async fn startup_fails_with_databases_of_two_clusters() {
    let (ours, theirs) = (Fake::new(1), Fake::new(2));
    ours.set_cluster(Some(CLUSTER));
    theirs.set_cluster(Some([9; 16]));
    let error = start(
        &[("stock-db", &ours), ("other-db", &theirs)],
        quick(),
        session_limits(),
    )
    .await
    .err()
    .expect("two clusters");
    let text = error.to_string();
    assert!(
        text.contains("07070707-0707") && text.contains("09090909-0909"),
        "{text}"
    );
}

#[tokio::test]
async fn database_of_another_cluster_is_not_announced() {
    let (ours, theirs) = (Fake::new(1), Fake::new(2));
    theirs.set_cluster(Some([9; 16]));
    theirs.set_up(false);
    let mut agent = start(
        &[("stock-db", &ours), ("other-db", &theirs)],
        quick(),
        session_limits(),
    )
    .await
    .expect("starts");
    let mut connection = agent.coordinator.session().await;
    connection.open().await;
    agent.until_attached(0).await;
    theirs.set_up(true);
    agent
        .until_state(1, |state| {
            matches!(state, ResourceState::Wrong { problem } if problem.contains("09090909"))
        })
        .await;
    assert_eq!(theirs.cluster(), Some([9; 16]), "left alone");

    // Once an operator has cleared the database's cluster id, the agent announces the database
    // without a restart.
    theirs.set_cluster(None);
    let mut connection = agent.coordinator.session().await;
    assert_eq!(connection.open().await.resources.len(), 2);
    agent.until_attached(1).await;
}

#[tokio::test]
async fn agent_rejects_a_coordinator_of_another_cluster_than_its_database() {
    let fake = Fake::new(1);
    fake.set_cluster(Some([9; 16]));
    let mut agent = start(&[("stock-db", &fake)], quick(), session_limits())
        .await
        .expect("starts");
    let mut connection = agent.coordinator.session().await;
    let open = connection.open().await;
    assert_eq!(open.cluster_id.as_ref(), [9; 16]);
    soon(async {
        loop {
            let status = format!("{:?}", agent.running.status().coordinator);
            if status.contains("OtherCluster") {
                break;
            }
            tokio::task::yield_now().await;
        }
    })
    .await;
    // The cluster mismatch needs manual repair, so a registration fails immediately instead of
    // waiting.
    agent
        .until_state(0, |state| matches!(state, ResourceState::Wrong { .. }))
        .await;
    let refused = agent
        .registrar
        .register(registering::registration(1, Duration::from_secs(3600)));
    let refused = soon(refused).await.expect_err("not attached");
    assert_eq!(refused.code, RefusalCode::Unreachable);
}

#[tokio::test]
async fn refused_resource_is_left_out_of_the_next_session() {
    let (ours, taken) = (Fake::new(1), Fake::new(2));
    let mut agent = start(
        &[("stock-db", &ours), ("freeze", &taken)],
        quick(),
        session_limits(),
    )
    .await
    .expect("starts");
    let reason = "\"freeze\" is the name of an action";
    loop {
        let mut connection = agent.coordinator.session().await;
        let request = connection.next().await;
        let Some(RequestBody::Open(open)) = request.body else {
            panic!("expected the opening frame, got {request:?}");
        };
        if open
            .resources
            .iter()
            .any(|announced| announced.name == "freeze")
        {
            let refusal = Refusal {
                code: Code::ResourceMismatch.into(),
                message: reason.into(),
                resource: "freeze".into(),
                ..Refusal::default()
            };
            connection
                .answer(request.tag, EventBody::Refusal(refusal))
                .await;
            break;
        }
        connection
            .answer(
                request.tag,
                accede_test_servers::scripted::attached(&CLUSTER),
            )
            .await;
    }
    let mut connection = agent.coordinator.session().await;
    let names = connection.open().await.resources.into_iter();
    assert_eq!(names.map(|r| r.name).collect::<Vec<_>>(), ["stock-db"]);
    agent.until_attached(0).await;
    let problem = reason.to_owned();
    agent
        .until_state(1, |state| {
            *state
                == ResourceState::Refused {
                    problem: problem.clone(),
                }
        })
        .await;
    let startup = agent.running.first_answer().await;
    let startup = startup.expect_err("one is refused").to_string();
    assert!(startup.contains(reason), "{startup}");

    // A registration for the refused resource fails immediately instead of waiting.
    let refused = soon(agent.registrar.register(Registration {
        resource: "freeze".into(),
        ..registering::registration(1, Duration::from_secs(3600))
    }))
    .await;
    let refused = refused.expect_err("it is refused");
    assert_eq!(refused.code, RefusalCode::ResourceMismatch);
    drop(connection);
}

#[tokio::test]
async fn database_that_another_cluster_binds_first_is_no_longer_announced() {
    let (ours, claimed_elsewhere) = (Fake::new(1), Fake::new(2));
    *claimed_elsewhere.claimed_first_by.lock() = Some([9; 16]);
    let mut agent = start(
        &[("stock-db", &ours), ("other-db", &claimed_elsewhere)],
        quick(),
        session_limits(),
    )
    .await
    .expect("starts");
    // The agent first announces both databases, and then reopens the session without the one that
    // the other cluster has claimed.
    let mut connection = agent.coordinator.session().await;
    let mut most = connection.open().await.resources.len();
    soon(async {
        loop {
            connection = agent.coordinator.session().await;
            let announced = connection.open().await.resources.len();
            if most == 2 && announced == 1 {
                break;
            }
            most = most.max(announced);
        }
    })
    .await;
    agent
        .until_state(1, |state| matches!(state, ResourceState::Wrong { .. }))
        .await;
    agent.until_attached(0).await;
}
