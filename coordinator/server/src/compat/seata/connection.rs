//! Handles one Seata connection: reads request frames, and writes responses and phase-two orders.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use accede_core::{ProcessId, limits::MAX_NAME_BYTES};
use accede_proto::v1::branch_event::Body;
use accede_seata::{Client, Frames, Hello, Incoming, Outgoing, Reply, Request, Unreadable};
use futures_util::{
    FutureExt as _, SinkExt as _, StreamExt as _,
    future::{BoxFuture, join_all},
    stream::FuturesUnordered,
};
use tokio::{
    net::TcpStream,
    time::{interval, timeout},
};
use tokio_util::codec::Framed;
use tower::BoxError;

use super::{OwnWorker, Peer, library::Library, orders::InHand, resources::application_name};
use crate::{
    clock,
    context::ServerContext,
    dispatch::sessions::BranchSession,
    limits::{SEATA_FRAME_BYTES, SEATA_HELLO, SEATA_KEEPALIVE, SEATA_REQUESTS, SEATA_SILENCE},
    wire::{
        convert,
        output::{Output, OutputStream},
    },
};

type Wire = Framed<TcpStream, Frames>;
type Frame = (u32, Incoming);
/// An error ends the connection.
type Answer<'a> = BoxFuture<'a, Result<Option<(u32, Outgoing)>, BoxError>>;

pub(crate) async fn serve(
    hub: Arc<ServerContext>,
    worker: Arc<OwnWorker>,
    stream: TcpStream,
    from: SocketAddr,
) {
    let served = async {
        let mut wire = Framed::new(
            stream,
            Frames {
                most_bytes: SEATA_FRAME_BYTES,
            },
        );
        let greeted = timeout(SEATA_HELLO, until_hello(&mut wire)).await;
        let Some((id, hello, early)) = greeted.map_err(|_| UNREGISTERED)?? else {
            return Ok(());
        };
        let peer = Peer::new(&hub, worker, &hello, from);
        tracing::info!(client = peer.name, library = ?hello.client, "a Seata client connected");
        let first = [(id, Incoming::Hello(hello))].into_iter().chain(early);
        tokio::select! {
            ended = peer.converse(&mut wire, first.collect()) => ended,
            () = hub.office_ended() => Ok(()),
        }
    };
    if let Some(Err(reason)) = hub.end_sessions.run_until_cancelled(served).await {
        tracing::warn!(%from, %reason, "closed the connection of a Seata client");
    }
}

const UNREGISTERED: &str = "it did not register first";

/// Reads up to the registration, and returns the requests that came before it. `seata-go` registers
/// concurrently with its first heartbeat or request. `None`: the connection is closed.
async fn until_hello(wire: &mut Wire) -> Result<Option<(u32, Hello, Vec<Frame>)>, BoxError> {
    const MOST_EARLY: usize = 16;
    let mut early = Vec::new();
    while let Some(frame) = wire.next().await {
        match frame? {
            (id, Incoming::Hello(hello)) => return Ok(Some((id, hello, early))),
            (id, Incoming::Heartbeat) => wire.send((id, Outgoing::Heartbeat)).await?,
            _ if early.len() == MOST_EARLY => return Err(UNREGISTERED.into()),
            request => early.push(request),
        }
    }
    Ok(None)
}

impl Peer {
    fn new(
        hub: &Arc<ServerContext>,
        worker: Arc<OwnWorker>,
        hello: &Hello,
        from: SocketAddr,
    ) -> Self {
        Self {
            hub: Arc::clone(hub),
            worker,
            library: Library::of(hello),
            application: hello.application.clone(),
            group: hello.group.clone(),
            owner: application_name(&hello.application),
            name: convert::cut(
                format!("{}@{}", hello.application, from.ip()),
                MAX_NAME_BYTES,
            ),
            session: Arc::new(BranchSession {
                number: hub.next_session(),
                agent: ProcessId(rand::random_range(1..=u64::MAX)),
                output: Output::new(),
                orders: Arc::clone(&hub.orders),
                metrics: Arc::clone(&hub.metrics),
            }),
            resources: Default::default(),
            announced: Default::default(),
            requests: Default::default(),
        }
    }

    async fn converse(&self, wire: &mut Wire, first: Vec<Frame>) -> Result<(), BoxError> {
        let mut answers = FuturesUnordered::new();
        let mut events = OutputStream::new(Arc::clone(&self.session.output));
        let (mut in_hand, mut ticks, mut heard) = (
            InHand::new(self),
            interval(SEATA_SILENCE / 10),
            clock::now(),
        );
        for (id, incoming) in first {
            answers.extend(self.take(id, incoming, &mut in_hand));
        }
        // Counted in ticks, which saves reading the clock for each frame.
        let mut quiet = Duration::ZERO;
        loop {
            let has_unsent = !wire.write_buffer().is_empty();
            let next = tokio::select! {
                biased;
                _ = ticks.tick() => {
                    if clock::now() - heard > SEATA_SILENCE {
                        return Err(format!("it sent nothing for {SEATA_SILENCE:?}").into());
                    }
                    in_hand.give_up_silent();
                    // Each frame that a Java client writes postpones its own heartbeat.
                    quiet += ticks.period();
                    let is_due = quiet >= SEATA_KEEPALIVE && self.client() != Client::Go;
                    is_due.then_some((0, Outgoing::Heartbeat))
                }
                Some(answer) = answers.next() => answer?,
                Some(event) = events.next(), if in_hand.has_room() => match event?.body {
                    Some(Body::Order(order)) => in_hand.send(order),
                    _ => None,
                },
                // Only now, so that all that was ready shares one write.
                () = async {}, if has_unsent => timeout(SEATA_SILENCE, wire.flush()).await?.map(|()| None)?,
                frame = wire.next(), if answers.len() < SEATA_REQUESTS => {
                    if let Some(Err(Unreadable::Damaged | Unreadable::Size(..))) = frame {
                        in_hand.give_up_all();
                    }
                    let Some((id, incoming)) = frame.transpose()? else { return Ok(()) };
                    heard = clock::now();
                    answers.extend(self.take(id, incoming, &mut in_hand));
                    None
                }
            };
            if let Some(frame) = next {
                quiet = Duration::ZERO;
                timeout(SEATA_SILENCE, wire.feed(frame)).await??;
            }
        }
    }

    fn take(&self, id: u32, incoming: Incoming, in_hand: &mut InHand<'_>) -> Vec<Answer<'_>> {
        let alone = |(id, request): (u32, Request)| {
            self.answer(request)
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
                let replies = join_all(all.into_iter().map(|(_, request)| self.answer(request)));
                let together =
                    move |all| Ok(Option::from_iter(all).map(|all| (id, Outgoing::Merged(all))));
                vec![replies.map(together).boxed()]
            }
            Incoming::Finished(finished) => {
                in_hand.finished(id, &finished);
                Vec::new()
            }
        }
    }

    fn greet(&self, id: u32, hello: Hello) -> Answer<'_> {
        self.note_hello(&hello);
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
