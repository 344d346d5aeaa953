//! Tests that log lines written inside a transaction include its XID.

use std::convert::Infallible;

use accede_link::{
    context::{carry, scope, spawn_in_transaction},
    propagate::IncomingXidLayer,
};
use accede_proto::Xid;
use http::{Request, Response};
use tower::{Layer, ServiceExt};
use tracing::Instrument as _;

use super::{log, proof};

#[tokio::test]
async fn log_lines_in_a_transaction_contain_the_xid_once() {
    log::listen();
    let xid = Xid::from_u64(0x5a5a).unwrap();
    let handler = tower::service_fn(|_: Request<()>| {
        // Open a span before returning the future, as tracing layers do.
        let request = tracing::info_span!("request");
        let work = async {
            tracing::info!("spans: handled");
            let spawned = spawn_in_transaction(async { tracing::info!("spans: spawned") });
            spawned.unwrap().await.unwrap();
            carry(async { tracing::info!("spans: carried") }).await;
            Ok::<_, Infallible>(Response::new(()))
        };
        work.instrument(request)
    });
    let request = Request::post("/").header("x-accede-xid", xid.to_string());
    let request = request.header("x-accede-proof", proof(&xid.to_string()));
    let service = IncomingXidLayer.layer(handler);
    service.oneshot(request.body(()).unwrap()).await.unwrap();
    let begun = async { tracing::info!("spans: begun") };
    scope(Some(xid.into()), begun).await;
    let plain = IncomingXidLayer.layer(tower::service_fn(|_: Request<()>| async {
        tracing::info!("spans: outside");
        Ok::<_, Infallible>(Response::new(()))
    }));
    plain.oneshot(Request::new(())).await.unwrap();

    let lines = log::lines("spans: ");
    assert_eq!(lines.len(), 5, "{lines:#?}");
    let named = format!("transaction{{xid={xid}}}:");
    for line in &lines[..4] {
        assert_eq!(line.matches(&named).count(), 1, "{line}");
    }
    assert!(!lines[4].contains("xid"), "{}", lines[4]);
}
