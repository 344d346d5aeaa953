//! A proxy for a coordinator that answers requests for turns at random, from a seed.

use std::{pin::Pin, sync::Arc, time::Duration};

use accede_proto::v1::{
    Awaited, BusyTable, TurnEnded, TurnEvent, TurnRequest,
    turn_event::Body as Event,
    turn_request::Body,
    turns_server::{Turns, TurnsServer},
};
use anyhow::Result;
use axum::{body::Body as HttpBody, extract::Request as HttpRequest, http::StatusCode};
use futures_util::{Stream, StreamExt as _, future::poll_fn, stream};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::{net::TcpListener, sync::Mutex, time::sleep};
use tonic::{
    Request, Response, Status, Streaming, client::GrpcService, service::Routes, transport::Channel,
};

struct Dice(Arc<Mutex<StdRng>>);

#[tonic::async_trait]
impl Turns for Dice {
    type SessionStream = Pin<Box<dyn Stream<Item = Result<TurnEvent, Status>> + Send>>;

    async fn session(
        &self,
        requests: Request<Streaming<TurnRequest>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let random = Arc::clone(&self.0);
        let events = requests.into_inner().map(move |request| {
            let random = Arc::clone(&random);
            async move {
                let roll = random.lock().await.random_range(0..1_000);
                // The delay shuffles the waiters.
                sleep(Duration::from_millis(roll % 30)).await;
                respond(request?, roll)
            }
        });
        let events = events.buffer_unordered(1_000).flat_map(|events| {
            stream::iter(match events {
                Ok(events) => Vec::from_iter(events.into_iter().map(Ok)),
                Err(status) => vec![Err(status)],
            })
        });
        Ok(Response::new(Box::pin(events)))
    }
}

fn respond(request: TurnRequest, roll: u64) -> Result<Vec<TurnEvent>, Status> {
    let events = match request.body {
        _ if roll < 10 => return Err(Status::unavailable("all requests are dropped")),
        Some(Body::Take(take)) => {
            let (ticket, resource, table) = (take.ticket, take.resource, take.table);
            let ended = |is_rolled_back| TurnEnded {
                is_deadlocked: false,
                ticket,
                is_rolled_back,
            };
            let mut events = vec![
                Event::Proceed(ticket),
                Event::Busy(BusyTable { resource, table }),
            ];
            events.extend((roll % 4 < 2).then(|| Event::Ended(ended(roll.is_multiple_of(4)))));
            events
        }
        Some(Body::AskAwaited(ask)) => vec![Event::Awaited(Awaited {
            ticket: ask.ticket,
            is_awaited: roll.is_multiple_of(2),
        })],
        _ => Vec::new(),
    };
    let wrap = |event| TurnEvent { body: Some(event) };
    Ok(events.into_iter().map(wrap).collect())
}

/// Serves until the test ends, and returns its URL.
pub(super) async fn start(coordinator_url: &str) -> Result<String> {
    let coordinator = Channel::from_shared(coordinator_url.to_owned())?.connect_lazy();
    let forward = move |request: HttpRequest| {
        let mut coordinator = coordinator.clone();
        async move {
            let failed = |_| StatusCode::BAD_GATEWAY;
            poll_fn(|cx| coordinator.poll_ready(cx))
                .await
                .map_err(failed)?;
            let response = coordinator.call(request.map(tonic::body::Body::new));
            Ok::<_, StatusCode>(response.await.map_err(failed)?.map(HttpBody::new))
        }
    };
    let dice = Dice(Arc::new(Mutex::new(StdRng::seed_from_u64(1))));
    let router = Routes::new(TurnsServer::new(dice)).into_axum_router();
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}", listener.local_addr()?);
    tokio::spawn(axum::serve(listener, router.fallback(forward)).into_future());
    Ok(url)
}
