//! Tests messages without an agent on either side: plain SQL, `accede relay`, and delivery to URLs.

use accede_proto::v1::{
    MessageAccepted, MessageDelivery,
    subscriber_server::{Subscriber, SubscriberServer},
};
use axum::{
    body::Bytes,
    http::{HeaderMap, StatusCode},
    routing::post,
};
use tokio::sync::{mpsc, oneshot};
use tonic::{Request, Response, Status, service::Routes};

use super::*;

/// Passes each call to the test, which chooses the response status.
#[derive(Clone)]
struct Service(mpsc::UnboundedSender<(HeaderMap, Bytes, oneshot::Sender<u16>)>);

impl Service {
    async fn ask(&self, headers: HeaderMap, body: Bytes) -> u16 {
        let (answer, status) = oneshot::channel();
        let _ = self.0.send((headers, body, answer));
        status.await.unwrap_or(500)
    }
}

#[tonic::async_trait]
impl Subscriber for Service {
    async fn deliver(
        &self,
        request: Request<MessageDelivery>,
    ) -> Result<Response<MessageAccepted>, Status> {
        let (headers, _, message) = request.into_parts();
        match self.ask(headers.into_headers(), message.body).await {
            204 => Ok(Response::new(MessageAccepted {})),
            410 => Err(Status::failed_precondition("no such order")),
            503 => Err(Status::unavailable("later")),
            _ => Err(Status::internal("oops")),
        }
    }
}

async fn delivers_in_order(scheme: &str) -> Result<()> {
    let (calls, mut called) = mpsc::unbounded_channel();
    let service = Service(calls);
    let routes = Routes::new(SubscriberServer::new(service.clone())).into_axum_router();
    let by_http = move |headers, body| async move {
        StatusCode::from_u16(service.ask(headers, body).await).expect("a status")
    };
    let address = serve(routes.route("/", post(by_http))).await?;
    let url = format!("{scheme}://{address}");
    let f = Fixture::new(&url).await?;
    f.says(
        &format!("subscription add placed mail --url https://{address}"),
        "saga_callbacks",
    )
    .await?;
    f.accede(&format!("subscription add placed mail --url {url}"))
        .await?;
    let f = f.crash().await?;
    f.says("subscription list", &url).await?;
    for body in [1, 2, 3] {
        f.write("placed", "Zoë\r\n", &[body, 0xff]).await?;
    }
    let _relay = f.relay()?;
    let mut expect = async |body: u8, status| {
        let (headers, found, answer) = tokio::time::timeout(SOON, called.recv())
            .await?
            .expect("the service is running");
        assert_eq!(found[..], [body, 0xff]);
        assert!(headers["ce-type"] == "placed" && headers["ce-partitionkey"] == "Zo%C3%AB%0D%0A");
        assert_eq!(headers["ce-id"], headers["idempotency-key"]);
        answer.send(status).expect("the call is waiting");
        anyhow::Ok(headers["ce-id"].to_str()?.to_owned())
    };
    let first = expect(1, 503).await?;
    for status in [302, 500, 204] {
        assert_eq!(expect(1, status).await?, first);
    }
    let second = expect(2, 410).await?;
    f.until_listed("", &["person", "earlier_of_key"]).await?;
    f.says(&format!("message show {second}"), "02ff").await?;
    f.says(
        &format!("message drop {second} --compensate --by ann --reason gone"),
        "placed.undeliverable",
    )
    .await?;
    f.accede(&format!("message drop {second} --by ann --reason gone"))
        .await?;
    expect(3, 204).await?;
    f.until_listed("", &[]).await?;
    f.says(
        "subscription remove mail --by ann --reason done",
        "No messages were waiting",
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_are_delivered_in_order_over_http() -> Result<()> {
    delivers_in_order("http").await
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_are_delivered_in_order_over_grpc() -> Result<()> {
    delivers_in_order("grpc").await
}
