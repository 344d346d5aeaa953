//! A connection that sends the log's requests to one peer and receives the responses in order.

use std::io;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::{SinkExt as _, StreamExt as _};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use super::Member;
use super::limits::{ANSWER, DECISION_WAIT, HEARTBEAT, INSTALL, MESSAGE_BYTES, REQUESTS_AT_ONCE};
use super::wire::{self, Request, RequestBody, Response};

type Call = (Request, oneshot::Sender<Response>);

/// A connection to a peer that is opened on first use. A background task owns the stream, so
/// callers can be cancelled at any point.
pub(crate) struct PeerConnection {
    member: Member,
    node: u64,
    name: String,
    calls: Option<mpsc::Sender<Call>>,
}

impl PeerConnection {
    pub(crate) fn new(member: Member, node: u64, name: String) -> Self {
        Self {
            member,
            node,
            name,
            calls: None,
        }
    }

    /// Queues the request immediately, and returns a future for the response.
    pub(crate) fn send(
        &mut self,
        request: Request,
    ) -> impl Future<Output = io::Result<Response>> + use<> {
        let (caller, response) = oneshot::channel();
        // A member that truncated its log may have to withhold a vote request. In that case, or if
        // the queue is full, the request is dropped and the caller sees the peer as unreachable.
        if !self.member.abstains_from(&request) {
            let calls = self.calls.take().filter(|calls| !calls.is_closed());
            let calls = calls.unwrap_or_else(|| self.open());
            let _ = self.calls.insert(calls).try_send((request, caller));
        }
        async move {
            response
                .await
                .map_err(|_| io::ErrorKind::NotConnected.into())
        }
    }

    fn open(&self) -> mpsc::Sender<Call> {
        let (calls, queue) = mpsc::channel(2 * REQUESTS_AT_ONCE);
        let (member, node, name) = (self.member.clone(), self.node, self.name.clone());
        self.member.spawn(async move {
            let ends = async {
                while member.may_send_to(node) {
                    sleep(HEARTBEAT).await;
                }
            };
            tokio::select! {
                biased;
                () = ends => {}
                result = member.run_connection(node, &name, queue) => if let Err(error) = result {
                    tracing::debug!(member = name, %error, "a connection to a member was closed");
                },
            }
        });
        calls
    }
}

impl Member {
    /// Returns whether the log may send requests to `node`. A leader that gets no responses from a
    /// majority stops sending. Otherwise its heartbeats could forever keep the members that still
    /// receive them from electing another leader.
    fn may_send_to(&self, node: u64) -> bool {
        let (view, reachable) = (self.view(), self.reachable());
        // A learner gets entries only once its addition is committed. If a leader change lost the
        // addition, a learner with entries would look like a removed member.
        let is_member = view.votes(node) || view.committed_nodes.contains(&node);
        let has_majority = view.leads() || view.is_majority(|id| reachable.contains_key(&id));
        is_member && reachable.contains_key(&node) && has_majority
    }

    async fn run_connection(
        &self,
        node: u64,
        name: &str,
        mut queue: mpsc::Receiver<Call>,
    ) -> io::Result<()> {
        let (mut frames, own) = (self.connect(name).await?, self.hello());
        let hello = self.exchange_hellos(&mut frames, &own, name).await?;
        if hello.node != node || !hello.has_same_lineage(&own) {
            return Err(io::Error::other("a different node now has its name"));
        }
        frames.codec_mut().set_max_frame_length(MESSAGE_BYTES);
        let (mut requests, mut responses) = frames.split();
        let (sent, mut waiting) = mpsc::channel(REQUESTS_AT_ONCE);
        let write = async {
            let (mut next, mut follows_entries) = (queue.recv().await, false);
            while let Some((request, caller)) = next {
                let installs = matches!(request.body, Some(RequestBody::Install(())));
                let limit = if installs {
                    INSTALL
                } else {
                    self.0.log.scaled(ANSWER)
                };
                sent.send((caller, limit)).await.map_err(io::Error::other)?;
                self.0.requests.fetch_add(1, Relaxed);
                requests.feed(wire::frame(&request)).await?;
                // A request with entries is followed by an empty append that announces their
                // commit. No caller waits for that announcement, so delay it to share a socket
                // write with the next entries.
                let has_entries = matches!(&request.body, Some(RequestBody::Append(append)) if !append.entries.is_empty());
                let can_wait = std::mem::replace(&mut follows_entries, has_entries) && !has_entries;
                next = if can_wait && sent.capacity() > 0 {
                    timeout(DECISION_WAIT, queue.recv()).await.ok().flatten()
                } else {
                    None
                };
                if next.is_none() {
                    requests.flush().await?;
                    next = queue.recv().await;
                }
            }
            Ok(())
        };
        let read = async {
            while let Some((caller, limit)) = waiting.recv().await {
                let response: Response = wire::read(&mut responses, limit).await?;
                // The caller may have been cancelled.
                let _ = caller.send(response.accepted()?);
            }
            Ok(())
        };
        tokio::select! {
            ended = write => ended,
            ended = read => ended,
        }
    }
}
