//! A mock coordinator on real sockets, for which the test supplies every response.

#![expect(
    missing_docs,
    reason = "the items are named after the frames of the protocol"
)]

use std::{net::SocketAddr, pin::Pin, time::Duration};

use accede_proto::v1::{
    Attached, BranchBlocked, BranchDone, BranchDoomed, BranchEvent, BranchRequest, BranchWithdrawn,
    CheckRowLocks, DatabaseReport, DatabaseVerdict, Empty, LocksFree, LogPosition,
    MoveDatabaseRequest, OpenBranchSession, Refusal, RegisterBranch, Registered,
    branch_event::Body,
    branch_request::Body as RequestBody,
    branches_server::{Branches, BranchesServer},
    databases_server::{Databases, DatabasesServer},
    refusal::Code,
};
use futures_util::{Stream, StreamExt as _};
use tokio::{net::TcpListener, sync::mpsc, task::JoinHandle, time::timeout};
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::{Request, Response, Status, Streaming};

/// A timeout that is long enough for a loaded machine. A passing test never waits this long.
pub const SOON: Duration = Duration::from_secs(20);
pub const CLUSTER: [u8; 16] = [7; 16];

/// Awaits a future that must complete within [`SOON`].
pub async fn soon<T>(what: impl Future<Output = T>) -> T {
    timeout(SOON, what)
        .await
        .expect("the future completes in time")
}

/// Polls a cheap condition that must become true within [`SOON`].
pub async fn soon_true(condition: impl Fn() -> bool) {
    soon(async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await;
}

/// The mock coordinator's side of one agent session.
pub struct Connection {
    pub requests: Streaming<BranchRequest>,
    events: Option<mpsc::Sender<Result<BranchEvent, Status>>>,
}

impl Connection {
    pub async fn next(&mut self) -> BranchRequest {
        let next = async {
            loop {
                let request = self
                    .requests
                    .message()
                    .await
                    .expect("a valid stream")
                    .expect("one more request");
                // Agents send these every few seconds, regardless of the test, so skip them.
                if !matches!(
                    request.body,
                    Some(RequestBody::MessagesSeen(_) | RequestBody::AskAudit(_))
                ) {
                    return request;
                }
            }
        };
        soon(next).await
    }

    /// Like [`next`](Self::next), but skips the questions of the agent's search for leftovers, which
    /// runs whenever it finds a branch on a real database.
    pub async fn next_but_searches(&mut self) -> BranchRequest {
        loop {
            let request = self.next().await;
            if !matches!(request.body, Some(RequestBody::AskEnded(_))) {
                return request;
            }
        }
    }

    pub async fn answer(&self, tag: u64, body: Body) {
        let event = BranchEvent {
            tag,
            body: Some(body),
        };
        let events = self.events.as_ref().expect("not ended");
        events.send(Ok(event)).await.expect("the client listens");
    }

    /// Receives the agent's request to open the session, and accepts it.
    pub async fn open(&mut self) -> OpenBranchSession {
        let request = self.next().await;
        let Some(RequestBody::Open(open)) = request.body else {
            panic!("expected the opening frame, got {request:?}");
        };
        self.answer(request.tag, attached(&CLUSTER)).await;
        open
    }

    /// Receives the agent's request to open the session, and refuses it.
    pub async fn refuse(&mut self, code: Code, message: &str) {
        let request = self.next().await;
        self.answer(request.tag, refusal(code, message)).await;
    }

    /// Ends the stream with an error.
    pub async fn fail(mut self, message: &str) {
        let events = self.events.take().expect("not ended");
        events
            .send(Err(Status::unavailable(message)))
            .await
            .expect("the client listens");
    }
}

pub fn attached(cluster: &[u8]) -> Body {
    Body::Attached(Attached {
        cluster_id: cluster.to_vec().into(),
        epoch: 1,
        ..Attached::default()
    })
}

pub fn refusal(code: Code, message: &str) -> Body {
    Body::Refusal(Refusal {
        code: code.into(),
        message: message.into(),
        ..Refusal::default()
    })
}

/// A listening coordinator; dropping it stops it.
pub struct Coordinator {
    pub address: SocketAddr,
    sessions: mpsc::Receiver<Connection>,
    serving: JoinHandle<()>,
}

impl Drop for Coordinator {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

impl Coordinator {
    pub async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        Self::on(listener)
    }

    pub fn on(listener: TcpListener) -> Self {
        let address = listener.local_addr().expect("bound");
        let (sender, sessions) = mpsc::channel(16);
        let serving = tokio::spawn(async move {
            tonic::transport::Server::builder()
                .initial_stream_window_size(64 * 1024)
                .add_service(BranchesServer::new(BranchesService(sender)))
                .add_service(DatabasesServer::new(AcceptsDatabases))
                .serve_with_incoming(TcpListenerStream::new(listener))
                .await
                .expect("serves");
        });
        Self {
            address,
            sessions,
            serving,
        }
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Waits for the next session that a client opens.
    pub async fn session(&mut self) -> Connection {
        soon(self.sessions.recv()).await.expect("a session")
    }
}

/// An agent announces a database only after its report was accepted.
struct AcceptsDatabases;

#[tonic::async_trait]
impl Databases for AcceptsDatabases {
    async fn report(
        &self,
        report: Request<DatabaseReport>,
    ) -> Result<Response<DatabaseVerdict>, Status> {
        // A verdict starts a search for leftovers, which the tests with fake databases do not expect.
        if report.get_ref().place.is_none() {
            return Err(Status::unavailable(
                "only a database on a server gets a verdict",
            ));
        }
        let position = Some(LogPosition::default());
        Ok(Response::new(DatabaseVerdict {
            position,
            refusal: None,
        }))
    }

    async fn r#move(&self, _: Request<MoveDatabaseRequest>) -> Result<Response<Empty>, Status> {
        Err(Status::unimplemented("only operators move a database"))
    }
}

struct BranchesService(mpsc::Sender<Connection>);

type Events = Pin<Box<dyn Stream<Item = Result<BranchEvent, Status>> + Send>>;

#[tonic::async_trait]
impl Branches for BranchesService {
    type SessionStream = Events;

    async fn session(
        &self,
        request: Request<Streaming<BranchRequest>>,
    ) -> Result<Response<Events>, Status> {
        let (events, answers) = mpsc::channel(1024);
        let connection = Connection {
            requests: request.into_inner(),
            events: Some(events),
        };
        self.0
            .send(connection)
            .await
            .map_err(|_| Status::unavailable("the test is over"))?;
        Ok(Response::new(ReceiverStream::new(answers).boxed()))
    }

    async fn register(&self, _: Request<RegisterBranch>) -> Result<Response<Registered>, Status> {
        Err(Status::unimplemented("only sessions here"))
    }

    async fn check_locks(&self, _: Request<CheckRowLocks>) -> Result<Response<LocksFree>, Status> {
        Err(Status::unimplemented("only sessions here"))
    }

    async fn done(&self, _: Request<BranchDone>) -> Result<Response<Empty>, Status> {
        Err(Status::unimplemented("only sessions here"))
    }

    async fn withdraw(&self, _: Request<BranchWithdrawn>) -> Result<Response<Empty>, Status> {
        Err(Status::unimplemented("only sessions here"))
    }

    async fn blocked(&self, _: Request<BranchBlocked>) -> Result<Response<Empty>, Status> {
        Err(Status::unimplemented("only sessions here"))
    }

    async fn doom(&self, _: Request<BranchDoomed>) -> Result<Response<Empty>, Status> {
        Err(Status::unimplemented("only sessions here"))
    }
}
