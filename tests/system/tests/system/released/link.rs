//! Propagates a transaction across tasks and calls.

#![allow(dead_code, reason = "it is enough that it compiles")]

use std::time::Duration;

use accede_rm_agent::{
    NoTransaction, TransactionContext, carry, current_xid, propagate as of_agent, scope,
    spawn_in_transaction, suspend,
};
use accede_tm_client::{
    Xid, context,
    propagate::{
        DEADLINE_HEADER, IncomingXid, IncomingXidLayer, InvalidHeader, OutgoingXid,
        OutgoingXidLayer, XID_HEADER, XID_HEADER_SEATA, read, write,
    },
};
use axum::{Router, http::HeaderMap, routing::get};

async fn tasks(xid: Xid) -> Result<Option<Xid>, NoTransaction> {
    let within = TransactionContext::new(xid).with_remaining(Duration::from_secs(3));
    let _: (Xid, Option<Duration>, bool) = (within.xid(), within.remaining(), within.is_step());
    scope(Some(within), async {
        suspend(async { current_xid() }).await;
        tokio::spawn(carry(async { current_xid() })).await.unwrap();
        let _: (Option<TransactionContext>, Option<TransactionContext>) =
            (context::current(), context::joinable());
        context::require()?;
        Ok(spawn_in_transaction(async { current_xid() })?
            .await
            .unwrap())
    })
    .await
}

fn headers(headers: &mut HeaderMap) -> Result<Option<TransactionContext>, InvalidHeader> {
    write(headers, context::current());
    let _: [&str; 3] = [XID_HEADER, XID_HEADER_SEATA, DEADLINE_HEADER];
    read(headers)
}

fn server() -> Router {
    Router::new()
        .route("/", get(async || "here"))
        .layer(IncomingXidLayer)
        .layer(of_agent::IncomingXidLayer)
}

fn clients(channel: tonic::transport::Channel) {
    let _: IncomingXid<Router> = IncomingXid::new(server());
    let _: OutgoingXid<tonic::transport::Channel> = OutgoingXid::new(channel);
    let _: OutgoingXidLayer = OutgoingXidLayer;
}
