//! Tests a running agent whose resource name is taken, or whose database is recreated or moved to
//! another cluster.

use accede_link::session::ClusterId;
use accede_proto::v1::{Empty, Refusal, refusal::Code};
use uuid::Uuid;

use super::*;
use crate::{
    agent::{adopt, database::LeftoverKind},
    schema::Adoption,
};

fn name_taken(retry_after_ms: u32) -> EventBody {
    EventBody::Refusal(Refusal {
        code: Code::ResourceMismatch.into(),
        message: "the name belongs to another database".into(),
        resource: "stock-db".into(),
        retry_after_ms,
        ..Refusal::default()
    })
}

/// Accepts the agent's next session, and returns it with the database ids that it announces.
async fn next_session(agent: &mut Agent) -> (Connection, Vec<[u8; 16]>) {
    let mut connection = agent.coordinator.session().await;
    let announced = connection.open().await.resources.into_iter();
    let ids =
        announced.map(|announced| announced.database_id.as_ref().try_into().expect("16 bytes"));
    (connection, ids.collect())
}

#[tokio::test]
async fn agent_polls_a_taken_resource_name_and_attaches_once_it_is_free() {
    let fake = Fake::new(1);
    let mut agent = start(&[("stock-db", &fake)], quick(), session_limits())
        .await
        .expect("starts");
    let mut connection = agent.coordinator.session().await;
    let opening = connection.next().await;
    connection.answer(opening.tag, name_taken(20)).await;
    let (mut connection, announced) = next_session(&mut agent).await;
    assert_eq!(announced, [[0; 16]; 0]);
    assert_eq!(
        agent.running.status().resources[0].state,
        ResourceState::Known,
        "the name will be free soon"
    );
    for answer in [name_taken(0), name_taken(0), EventBody::Accepted(Empty {})] {
        let asked = connection.next().await;
        let Some(RequestBody::AskName(name)) = &asked.body else {
            panic!("{asked:?}");
        };
        assert_eq!(
            (name.name.as_str(), name.database_id.as_ref()),
            ("stock-db", &[1; 16][..])
        );
        let refused = matches!(answer, EventBody::Refusal(_));
        connection.answer(asked.tag, answer).await;
        if refused {
            let refused = |state: &ResourceState| matches!(state, ResourceState::Refused { .. });
            agent.until_state(0, refused).await;
        }
    }
    let (_connection, announced) = next_session(&mut agent).await;
    assert_eq!(announced, [[1; 16]]);
    agent.until_attached(0).await;
}

#[tokio::test]
async fn recreated_database_is_announced_with_its_new_id() {
    let (mut agent, _connection, fake) = attached(quick(), session_limits()).await;
    fake.recreate(2);
    let (mut connection, mut announced) = next_session(&mut agent).await;
    if announced.is_empty() {
        // The old database was withdrawn before the new one was announced.
        (connection, announced) = next_session(&mut agent).await;
    }
    assert_eq!(announced, [[2; 16]]);
    agent.until_attached(0).await;
    assert_eq!(fake.cluster(), Some(CLUSTER), "claimed");
    drop(connection);
}

#[tokio::test]
async fn agent_joins_the_new_cluster_after_its_database_is_moved_there() {
    let fake = Fake::new(1);
    fake.set_cluster(Some([9; 16]));
    let mut agent = start(&[("stock-db", &fake)], quick(), session_limits())
        .await
        .expect("starts");
    let (_connection, announced) = next_session(&mut agent).await;
    assert_eq!(announced, [[1; 16]], "to the cluster that it names");
    agent
        .until_state(0, |state| matches!(state, ResourceState::Wrong { .. }))
        .await;

    let to = Uuid::from_bytes(CLUSTER);
    fake.leave(1, LeftoverKind::Undo, Duration::ZERO);
    fake.leave(2, LeftoverKind::Marker, Duration::ZERO);
    let refused = adopt::hand_over(&*fake, to).await.expect("the check runs");
    let Adoption::Refused(open) = refused else {
        panic!("{refused:?}");
    };
    assert_eq!((open.undo_records, open.prepared), (1, 0));
    assert_eq!(fake.cluster(), Some([9; 16]), "left alone");
    fake.left.lock().remove(0);
    let adopted = adopt::hand_over(&*fake, to)
        .await
        .expect("it is handed over");
    let former = Some(ClusterId::from_bytes([9; 16]));
    assert_eq!(adopted, Adoption::Done { former });
    loop {
        // The agent may still open sessions with the former cluster's id, so wait for one with the
        // new id.
        let mut connection = agent.coordinator.session().await;
        let open = connection.open().await;
        if open.cluster_id.as_ref() == CLUSTER && open.resources.len() == 1 {
            return agent.until_attached(0).await;
        }
    }
}
