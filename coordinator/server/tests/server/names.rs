//! Tests how resource names are bound, kept in use and reassigned.

use accede_proto::v1::{
    self, ForgetResourceRequest, ListResourcesRequest, RepairRequest, RepairVerb, ResourceUse,
    branch_event, branch_request::Body as RmBody, refusal::Code,
};

use crate::support::{Daemon, Rm, Tm, process, refusal, resource};

/// A resource with the same name but another database id, as after recreating the database.
fn recreated(name: &str) -> v1::Resource {
    v1::Resource {
        database_id: vec![9; 16].into(),
        ..resource(name)
    }
}

async fn uses(daemon: &Daemon) -> Vec<ResourceUse> {
    let mut operator = daemon.operator().await;
    let listed = operator.list_resources(ListResourcesRequest {}).await;
    listed.expect("a list").into_inner().resources
}

async fn forget(daemon: &Daemon, name: &str) -> Result<Vec<u8>, String> {
    let request = ForgetResourceRequest {
        name: name.into(),
        by: "ann".into(),
        reason: "seen".into(),
    };
    let answer = daemon.operator().await.forget_resource(request).await;
    answer
        .map(|answer| answer.into_inner().database_id.to_vec())
        .map_err(|status| status.message().to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resource_name_can_be_freed_only_when_no_agent_or_transaction_uses_it() {
    let daemon = Daemon::start().await;
    let mut tm = Tm::connect(&daemon).await;
    let mut rm = Rm::connect(&daemon, &["stock", "account"]).await;
    let xid = tm.begun(60_000).await;
    for row in ["apple", "pear"] {
        let branch = rm.register(xid, "stock", &[row]).await;
        rm.done(xid, branch).await;
    }
    let [account, stock] = uses(&daemon).await.try_into().expect("two names");
    assert_eq!((account.open_transactions, account.open_branches), (0, 0));
    assert_eq!((stock.open_transactions, stock.open_branches), (1, 2));
    assert_eq!(stock.agents, ["agent"]);

    let response = forget(&daemon, "account").await.expect_err("it is served");
    assert!(response.contains("is served by agent"), "{response}");
    let response = forget(&daemon, "unheard-of").await.expect_err("no name");
    assert!(
        response.contains("there is no resource named"),
        "{response}"
    );
    drop(rm);
    // Retry until the daemon notices the disconnect.
    let former_database = loop {
        match forget(&daemon, "account").await {
            Ok(id) => break id,
            Err(response) => assert!(response.contains("is served"), "{response}"),
        }
        tokio::task::yield_now().await;
    };
    assert_eq!(former_database, resource("account").database_id);
    let response = forget(&daemon, "stock").await.expect_err("it is needed");
    assert!(
        response.contains(&format!("transaction {xid:016x}")),
        "{response}"
    );
    assert_eq!(uses(&daemon).await.len(), 1);
    daemon.server.shutdown().await.expect("clean shutdown");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resource_name_is_not_reassigned_while_its_database_is_served() {
    let daemon = Daemon::start().await;
    let first = Rm::connect(&daemon, &["stock"]).await;
    let mut other = Rm::connect(&daemon, &[]).await;
    for shown in [
        recreated("stock"),
        // These conflict too: the same database under another name, and an action under the same
        // name.
        v1::Resource {
            name: "stores".into(),
            ..resource("stock")
        },
        v1::Resource {
            database_id: Default::default(),
            ..resource("stock")
        },
    ] {
        let asked = refusal(other.call(RmBody::AskName(shown.clone())).await);
        let refused = Rm::try_connect(&daemon, process(), vec![shown]).await;
        let refused = refused.err().expect("refused");
        for refusal in [asked, refused] {
            assert_eq!(refusal.code(), Code::ResourceMismatch);
            assert_eq!(refusal.retry_after_ms, 0, "{}", refusal.message);
            assert!(refusal.message.contains("agent serves it"), "{refusal:?}");
        }
    }
    // The name is not reassigned right after a restart either, because the agents of the old
    // database may still be reconnecting.
    drop((first, other));
    let daemon = daemon.restart().await;
    let mut other = Rm::connect(&daemon, &[]).await;
    let soon = refusal(other.call(RmBody::AskName(recreated("stock"))).await);
    assert!(soon.retry_after_ms > 0, "{soon:?}");
    let first = Rm::connect(&daemon, &["stock"]).await;
    let never = refusal(other.call(RmBody::AskName(recreated("stock"))).await);
    assert_eq!(never.retry_after_ms, 0, "{never:?}");
    let free = other.call(RmBody::AskName(resource("stock"))).await;
    assert!(
        matches!(free, branch_event::Body::Accepted(_)),
        "the name is bound to this database"
    );
    drop(first);
    daemon.server.shutdown().await.expect("clean shutdown");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn branch_cannot_be_skipped_while_an_agent_is_finishing_it() {
    let daemon = Daemon::start().await;
    let mut tm = Tm::connect(&daemon).await;
    let mut rm = Rm::connect(&daemon, &["stock"]).await;
    let xid = tm.begun(60_000).await;
    let branch = rm.register(xid, "stock", &["apple"]).await;
    rm.done(xid, branch).await;
    tm.commit(xid).await;
    let order = rm.order().await;
    let skip = RepairRequest {
        xid,
        branch,
        verb: RepairVerb::Skip.into(),
        by: "ann".into(),
        reason: "seen".into(),
    };
    let mut operator = daemon.operator().await;
    let response = operator.repair(skip.clone()).await.expect_err("in flight");
    assert!(
        response.message().contains("agent agent is finishing"),
        "{response}"
    );
    drop((rm, order));
    // Retry until the daemon notices the disconnect.
    while let Err(response) = operator.repair(skip.clone()).await {
        assert!(response.message().contains("is finishing"), "{response}");
        tokio::task::yield_now().await;
    }
    tm.reaches(xid, v1::Status::Committed).await;
    daemon.server.shutdown().await.expect("clean shutdown");
}
