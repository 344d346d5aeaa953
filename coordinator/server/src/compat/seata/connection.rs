//! Handles one Seata connection: reads request frames, and writes responses and phase-two orders.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use accede_core::ProcessId;
use accede_proto::v1::branch_event::Body;
use accede_seata::{Client, Frames, Hello, Incoming, Outgoing, Reply, Request, Unreadable};
use futures_util::{
    FutureExt as _, SinkExt as _, StreamExt as _,
    future::{BoxFuture, join_all},
    stream::FuturesUnordered,
};
use tokio::{
    sync::SetOnce,
    time::{Instant, interval, timeout},
};
use tokio_util::codec::Framed;
use tower::BoxError;

use super::{AcceptInfo, Identity, LocalWorker, Peer, Socket, orders::InFlightOrders};
use crate::{
    clock,
    context::ServerContext,
    dispatch::sessions::BranchSession,
    limits::{SEATA_FRAME_BYTES, SEATA_KEEPALIVE, SEATA_REQUESTS, SEATA_SILENCE},
    wire::output::{Output, OutputStream},
};

type Wire = Framed<Socket, Frames>;
/// A pending response frame. An error closes the connection.
type Answer<'a> = BoxFuture<'a, Result<Option<(u32, Outgoing)>, BoxError>>;

pub(crate) async fn serve(
    context: Arc<ServerContext>,
    worker: Arc<LocalWorker>,
    socket: Socket,
    from: SocketAddr,
    listening_since: Instant,
) {
    let mut wire = Framed::new(
        socket,
        Frames {
            most_bytes: SEATA_FRAME_BYTES,
        },
    );
    let peer = Arc::new(Peer::new(&context, worker, from, listening_since));
    context.seata_go.add_connection(&peer);
    let ended = tokio::select! {
        ended = peer.run(&mut wire) => ended,
        () = context.leadership_ended() => return,
        () = context.end_sessions.cancelled() => return,
    };
    peer.hand_over_resources();
    if let Err(reason) = ended {
        tracing::warn!(%from, %reason, "closed the connection of a Seata client");
    }
}

impl Peer {
    fn new(
        context: &Arc<ServerContext>,
        worker: Arc<LocalWorker>,
        from: SocketAddr,
        listening_since: Instant,
    ) -> Self {
        Self {
            context: Arc::clone(context),
            worker,
            from: from.ip(),
            accept_info: AcceptInfo::now(context, listening_since),
            gap: Default::default(),
            registered: SetOnce::new(),
            unknown: Identity::unknown(from.ip()),
            is_go: Default::default(),
            last_register_tm: Default::default(),
            session: Arc::new(BranchSession {
                number: context.next_session(),
                agent: ProcessId(rand::random_range(1..=u64::MAX)),
                output: Output::new(),
                orders: Arc::clone(&context.orders),
                metrics: Arc::clone(&context.metrics),
                victims: Arc::clone(&context.victims),
                written_tables: Arc::clone(&context.written_tables),
            }),
            resources: Default::default(),
            announced: Default::default(),
            requests: Default::default(),
        }
    }

    async fn run(&self, wire: &mut Wire) -> Result<(), BoxError> {
        let mut answers = FuturesUnordered::new();
        let mut events = OutputStream::new(Arc::clone(&self.session.output));
        let (mut in_flight, mut ticks, mut last_received) = (
            InFlightOrders::new(self),
            interval(SEATA_SILENCE / 10),
            clock::now(),
        );
        // The time since the last write, counted in ticks to avoid reading the clock for each
        // frame.
        let mut quiet = Duration::ZERO;
        let mut last_used = last_received;
        loop {
            let has_unsent = !wire.write_buffer().is_empty();
            let next = tokio::select! {
                biased;
                _ = ticks.tick() => {
                    if clock::now() - last_received > SEATA_SILENCE {
                        return Err(format!("it sent nothing for {SEATA_SILENCE:?}").into());
                    }
                    in_flight.give_up_silent();
                    let is_idle = clock::now() - last_used > ticks.period() / 2;
                    if answers.is_empty() && !has_unsent && in_flight.is_empty() && self.should_register(is_idle) {
                        tracing::info!(client = self.name(), "asking a client to reconnect and register");
                        return Ok(());
                    }
                    // Send a heartbeat, because a Java client postpones its own with each frame
                    // that it writes.
                    quiet += ticks.period();
                    let is_due = quiet >= SEATA_KEEPALIVE && self.client() != Client::Go;
                    is_due.then_some((0, Outgoing::Heartbeat))
                }
                Some(answer) = answers.next() => answer?,
                Some(event) = events.next(), if in_flight.has_room() => match event?.body {
                    Some(Body::Order(order)) => in_flight.send(order),
                    _ => None,
                },
                // Flush only when no other frame is ready, so that several frames share one socket
                // write.
                () = async {}, if has_unsent => timeout(SEATA_SILENCE, wire.flush()).await?.map(|()| None)?,
                frame = wire.next(), if answers.len() < SEATA_REQUESTS => {
                    if let Some(Err(Unreadable::Damaged | Unreadable::Size(..))) = frame {
                        in_flight.give_up_all();
                    }
                    let Some((id, incoming)) = frame.transpose()? else { return Ok(()) };
                    let previous = std::mem::replace(&mut last_received, clock::now());
                    let is_heartbeat = matches!(incoming, Incoming::Heartbeat);
                    self.note_gap(previous..last_received, is_heartbeat);
                    if !is_heartbeat {
                        last_used = last_received;
                    }
                    answers.extend(self.take(id, incoming, &mut in_flight));
                    None
                }
            };
            if let Some(frame) = next {
                quiet = Duration::ZERO;
                timeout(SEATA_SILENCE, wire.feed(frame)).await??;
            }
        }
    }

    fn take(
        &self,
        id: u32,
        incoming: Incoming,
        in_flight: &mut InFlightOrders<'_>,
    ) -> Vec<Answer<'_>> {
        let alone = |(id, request): (u32, Request)| {
            self.answer(id, request)
                .map(move |reply| Ok(reply.map(|reply| (id, Outgoing::Reply(reply)))))
                .boxed()
        };
        match incoming {
            Incoming::Heartbeat => vec![async move { Ok(Some((id, Outgoing::Heartbeat))) }.boxed()],
            Incoming::Hello(hello) => vec![self.greet(id, hello)],
            Incoming::Request(request) => vec![alone((id, request))],
            Incoming::Merged(all) if self.client().takes_single_answers() => {
                all.into_iter().map(alone).collect()
            }
            Incoming::Merged(all) => {
                let replies = join_all(
                    all.into_iter()
                        .map(|(id, request)| self.answer(id, request)),
                );
                let together =
                    move |all| Ok(Option::from_iter(all).map(|all| (id, Outgoing::Merged(all))));
                vec![replies.map(together).boxed()]
            }
            Incoming::Finished(finished) => {
                in_flight.finished(id, &finished);
                Vec::new()
            }
        }
    }

    fn greet(&self, id: u32, hello: Hello) -> Answer<'_> {
        self.note_hello(id, &hello);
        let Some(resources) = hello.resources else {
            return Box::pin(async move {
                if hello.client == Client::Go {
                    self.serve_again()
                        .await
                        .map_err(|refusal| refusal.message)?;
                }
                Ok(Some((id, Outgoing::Reply(Reply::RegisterTm))))
            });
        };
        each(&resources).for_each(|given| self.announce(given));
        Box::pin(async move {
            for given in each(&resources) {
                self.serve(given).await.map_err(|refusal| refusal.message)?;
            }
            Ok(Some((id, Outgoing::Reply(Reply::RegisterRm))))
        })
    }
}

fn each(resources: &str) -> impl Iterator<Item = &str> + Send {
    resources.split(',').filter(|given| !given.is_empty())
}
