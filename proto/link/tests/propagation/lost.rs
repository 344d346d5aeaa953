//! Tests the warning for calls that lost their transaction through `tokio::spawn`.

use std::convert::Infallible;

use accede_link::{
    context::{DoomWatch, scope, spawn_in_transaction, suspend},
    propagate::{OutgoingXid, StrictOutgoingXidLayer},
};
use accede_proto::Xid;
use http::Request;
use tower::{Layer, Service, ServiceExt};

use super::log;

fn client()
-> impl Service<Request<()>, Response = http::Response<()>, Error = Infallible, Future: Send>
+ Clone
+ Send
+ 'static {
    tower::service_fn(|_: Request<()>| async { Ok(http::Response::new(())) })
}

async fn post(client: impl Service<Request<()>, Error = Infallible>, path: &str) {
    let request = Request::post(path).body(()).unwrap();
    client.oneshot(request).await.map(drop).unwrap();
}

#[tokio::test]
async fn client_cloned_in_a_transaction_warns_when_a_spawned_task_loses_it() {
    log::listen();
    let xid = Xid::from_u64(0x1057).unwrap();
    let open = DoomWatch::new(xid);
    let outside = OutgoingXid::new(client());
    let kept = scope(Some(xid.into()), async {
        let clone = || outside.clone();
        // These calls keep the transaction or leave it on purpose, so they must not cause a
        // warning.
        let inside = clone();
        post(clone(), "/lost/inside").await;
        suspend(post(inside.clone(), "/lost/suspended")).await;
        let task = spawn_in_transaction(post(inside.clone(), "/lost/kept"));
        task.unwrap().await.unwrap();
        let on_purpose = suspend(post(inside.clone(), "/lost/on-purpose"));
        tokio::spawn(on_purpose).await.unwrap();
        // These calls lose the transaction through `tokio::spawn`.
        for _ in 0..2 {
            let stock = clone();
            tokio::spawn(async move { post(stock.clone(), "/lost/spawned").await })
                .await
                .unwrap();
        }
        inside
    })
    .await;
    // There is no warning for the same task after it has left the transaction, or for a task that
    // outlives the transaction.
    post(kept.clone(), "/lost/after").await;
    drop(open);
    tokio::spawn(post(kept, "/lost/outlived")).await.unwrap();
    let lines = log::lines("/lost/");
    assert_eq!(lines.len(), 1, "{lines:#?}");
    for part in ["WARN", "/lost/spawned", "spawn_in_transaction", "1057"] {
        assert!(lines[0].contains(part), "{}", lines[0]);
    }
}

#[tokio::test]
async fn strict_client_warns_about_writes_from_tasks_without_a_transaction_context() {
    log::listen();
    let strict = StrictOutgoingXidLayer::default().layer(client());
    let xid = Xid::from_u64(0x1058).unwrap();
    scope(Some(xid.into()), async {
        let shop = std::sync::Arc::new(strict.clone());
        post(strict.clone(), "/strict/inside").await;
        // The client is cloned only inside the new task, so it has no record of the transaction.
        tokio::spawn(async move { post((*shop).clone(), "/strict/spawned").await })
            .await
            .unwrap();
    })
    .await;
    suspend(post(strict.clone(), "/strict/on-purpose")).await;
    let read = Request::get("/strict/read").body(()).unwrap();
    strict.oneshot(read).await.unwrap();
    let lines = log::lines("/strict/");
    assert_eq!(lines.len(), 1, "{lines:#?}");
    assert!(lines[0].contains("POST /strict/spawned"), "{}", lines[0]);
}
