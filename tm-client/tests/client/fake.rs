//! A scripted fake of the coordinator's transaction service that uses real sockets.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use accede_proto::v1::{
    BeginRefused, BeginRequest, BeginResponse, BegunThrough, CommitRequest, Decision,
    GetOutcomeRequest, Lease, Outcome, Refusal, RollBackReason, RollBackRequest, SagaOutcome,
    StartSagaRequest, Status as TransactionStatus, StepOutput, TransactionEvent,
    TransactionRequest,
    refusal::Code,
    roll_back_reason,
    transaction_event::Body as Event,
    transaction_request::Body as Ask,
    transactions_server::{Transactions, TransactionsServer},
};
use futures_util::Stream;
use tokio::{
    net::TcpListener,
    sync::{mpsc, watch},
    task::AbortHandle,
};
use tokio_stream::wrappers::{TcpListenerStream, UnboundedReceiverStream};
use tonic::{Request, Response, Status, Streaming, transport::Server};

static STARTED: AtomicU64 = AtomicU64::new(1);

/// The configurable behavior of the fake coordinator.
#[derive(Clone, Debug)]
pub struct Script {
    pub ttl_ms: u32,
    /// Whether begins are logged and confirmed. Otherwise they get no response.
    pub logs_begins: bool,
    /// Begins of transactions with this name are refused.
    pub refuses: &'static str,
    pub commit: OnCommit,
    pub renewal: OnRenewal,
    pub answers_outcome_queries: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnCommit {
    Decides,
    /// Commits, but breaks the connection before the response, once.
    BreaksOnce,
    Silent,
    TimedOut,
    OverloadedOnce,
    Invalid,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnRenewal {
    Renews,
    Silent,
    /// Refuses the next renewal because the lease has ended.
    EndedOnce,
}

impl Default for Script {
    fn default() -> Self {
        Self {
            ttl_ms: 60_000,
            logs_begins: true,
            refuses: "",
            commit: OnCommit::Decides,
            renewal: OnRenewal::Renews,
            answers_outcome_queries: true,
        }
    }
}

/// A received frame, with the number of its session, counted from 1.
pub type Frame = (usize, Ask);

#[derive(Debug, Default)]
struct State {
    script: Script,
    frames: Vec<Frame>,
    sessions: usize,
    next_worker: u32,
    /// The start of the leased XID range. It differs between fake coordinators, because the
    /// rollback-only mark of an XID is shared by all tests in the process.
    floor_ms: u64,
    begun: BTreeSet<u64>,
    decided: BTreeMap<u64, Outcome>,
}

/// A running fake coordinator.
#[derive(Debug)]
pub struct Fake {
    pub address: SocketAddr,
    state: Arc<watch::Sender<State>>,
    breaks: Arc<watch::Sender<usize>>,
    server: AbortHandle,
}

impl Drop for Fake {
    fn drop(&mut self) {
        self.server.abort();
    }
}

impl Fake {
    pub async fn start() -> Self {
        Self::start_with(Script::default()).await
    }

    pub async fn start_with(script: Script) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        Self::start_on(listener, script)
    }

    pub fn start_on(listener: TcpListener, script: Script) -> Self {
        let address = listener.local_addr().unwrap();
        let state = Arc::new(watch::Sender::new(State {
            script,
            next_worker: 7,
            floor_ms: 1_000_000 * STARTED.fetch_add(1, Relaxed),
            ..State::default()
        }));
        let breaks = Arc::new(watch::Sender::new(0));
        let service = Service {
            state: Arc::clone(&state),
            breaks: Arc::clone(&breaks),
        };
        let server = tokio::spawn(async move {
            Server::builder()
                .add_service(TransactionsServer::new(service))
                .serve_with_incoming(TcpListenerStream::new(listener))
                .await
        });
        Self {
            address,
            state,
            breaks,
            server: server.abort_handle(),
        }
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Changes the fake's behavior from now on.
    pub fn script(&self, change: impl FnOnce(&mut Script)) {
        self.state.send_modify(|state| change(&mut state.script));
    }

    /// Ends every open session with an error.
    pub fn break_connections(&self) {
        self.breaks.send_modify(|count| *count += 1);
    }

    /// Logs a begin without confirming it. The client learns of it only from its next lease.
    pub fn log_quietly(&self, xid: u64) {
        self.state.send_modify(|state| {
            state.begun.insert(xid);
        });
    }

    /// Commits a transaction without a request from the client.
    pub fn decide_commit(&self, xid: u64) {
        self.state.send_modify(|state| {
            state.decide(xid, Decision::Commit, |_| {});
        });
    }

    pub fn frames(&self) -> Vec<Frame> {
        self.state.borrow().frames.clone()
    }

    /// Returns the XIDs of the begin requests of all sessions, in order of arrival.
    pub fn begins(&self) -> Vec<u64> {
        let frames = self.frames();
        let begins = frames.iter().filter_map(|(_, ask)| match ask {
            Ask::Begin(begin) => Some(begin.xid),
            _ => None,
        });
        begins.collect()
    }

    pub fn is_decided(&self, xid: u64) -> Option<Decision> {
        let state = self.state.borrow();
        state.decided.get(&xid).map(Outcome::decision)
    }

    /// Waits until the received frames satisfy `condition`.
    pub async fn until(&self, what: &str, condition: impl Fn(&[Frame]) -> bool) -> Vec<Frame> {
        let mut state = self.state.subscribe();
        let reached = state.wait_for(|state| condition(&state.frames));
        match tokio::time::timeout(Duration::from_secs(10), reached).await {
            Ok(state) => state.unwrap().frames.clone(),
            Err(_) => panic!("never came: {what}; frames: {:#?}", self.frames()),
        }
    }
}

struct Service {
    state: Arc<watch::Sender<State>>,
    breaks: Arc<watch::Sender<usize>>,
}

type Events = Pin<Box<dyn Stream<Item = Result<TransactionEvent, Status>> + Send>>;
type Out = mpsc::UnboundedSender<Result<TransactionEvent, Status>>;

#[tonic::async_trait]
impl Transactions for Service {
    type SessionStream = Events;

    async fn session(
        &self,
        request: Request<Streaming<TransactionRequest>>,
    ) -> Result<Response<Events>, Status> {
        let mut requests = request.into_inner();
        let (out, events) = mpsc::unbounded_channel();
        let state = Arc::clone(&self.state);
        let mut breaks = self.breaks.subscribe();
        let mut session = 0;
        state.send_modify(|state| {
            state.sessions += 1;
            session = state.sessions;
        });
        tokio::spawn(async move {
            loop {
                let request = tokio::select! {
                    request = requests.message() => request,
                    _ = breaks.changed() => {
                        let _ = out.send(Err(Status::unavailable("broken by the test")));
                        return;
                    }
                };
                let Ok(Some(TransactionRequest {
                    tag,
                    body: Some(ask),
                })) = request
                else {
                    return;
                };
                let mut goes_on = true;
                state.send_modify(|state| {
                    state.frames.push((session, ask.clone()));
                    goes_on = state.handle(tag, ask, &out);
                });
                if !goes_on {
                    return;
                }
            }
        });
        Ok(Response::new(Box::pin(UnboundedReceiverStream::new(
            events,
        ))))
    }

    async fn begin(&self, _: Request<BeginRequest>) -> Result<Response<BeginResponse>, Status> {
        Err(Status::unimplemented("only the session is spoken"))
    }

    async fn start_saga(
        &self,
        _: Request<StartSagaRequest>,
    ) -> Result<Response<SagaOutcome>, Status> {
        Err(Status::unimplemented("only the session is spoken"))
    }

    async fn commit(&self, _: Request<CommitRequest>) -> Result<Response<Outcome>, Status> {
        Err(Status::unimplemented("only the session is spoken"))
    }

    async fn roll_back(&self, _: Request<RollBackRequest>) -> Result<Response<Outcome>, Status> {
        Err(Status::unimplemented("only the session is spoken"))
    }

    async fn get_outcome(
        &self,
        _: Request<GetOutcomeRequest>,
    ) -> Result<Response<Outcome>, Status> {
        Err(Status::unimplemented("only the session is spoken"))
    }
}

/// Simulates a saga in which each step returns its input. A step named "never" fails.
fn saga(start: &StartSagaRequest) -> Event {
    let steps = || start.steps.iter();
    let (mut decision, mut reason) = (Decision::Unspecified, None);
    if steps().any(|step| step.name == "never") {
        decision = Decision::RollBack;
        reason = Some(RollBackReason {
            code: roll_back_reason::Code::StepFailed.into(),
            detail: "never: sold out".into(),
        });
    } else if start.commit_when_done {
        decision = Decision::Commit;
    }
    let results = steps().map(|step| StepOutput {
        step: step.name.clone(),
        result: step.input.clone(),
    });
    Event::Saga(SagaOutcome {
        xid: start.xid,
        results: results.collect(),
        decision: decision.into(),
        reason,
    })
}

fn refusal(code: Code, message: &str) -> Refusal {
    Refusal {
        code: code.into(),
        message: message.into(),
        ..Refusal::default()
    }
}

impl State {
    /// Handles one request. Returns false to end the session.
    fn handle(&mut self, tag: u64, ask: Ask, out: &Out) -> bool {
        let answer = match ask {
            Ask::Open(open) => {
                let worker = if open.has_worker {
                    open.worker
                } else {
                    self.next_worker += 1;
                    self.next_worker
                };
                Some(self.lease(worker))
            }
            Ask::Renew(renew) => match self.script.renewal {
                OnRenewal::Renews => Some(self.lease(renew.worker)),
                OnRenewal::Silent => None,
                OnRenewal::EndedOnce => {
                    self.script.renewal = OnRenewal::Renews;
                    Some(Event::Refusal(refusal(Code::LeaseEnded, "too late")))
                }
            },
            Ask::Begin(begin) => {
                let news = self.begin(begin.xid, &begin.name);
                return news.is_none_or(|news| send_event(out, 0, news));
            }
            Ask::Commit(commit) => {
                let Some(answer) = self.commit(commit.xid) else {
                    return false;
                };
                answer
            }
            Ask::RollBack(ask) => {
                let outcome = self.decide(ask.xid, Decision::RollBack, |outcome| {
                    outcome.reason = Some(RollBackReason {
                        code: roll_back_reason::Code::Requested.into(),
                        detail: ask.reason,
                    });
                });
                Some(Event::Outcome(outcome))
            }
            // Locks, keys, ids and services are tested with the real coordinator.
            Ask::Traced(_)
            | Ask::BeginUnderLock(_)
            | Ask::TakeLock(_)
            | Ask::ClaimKey(_)
            | Ask::CommitWithResult(_)
            | Ask::LeaseForIds(_)
            | Ask::TakeNumbers(_)
            | Ask::Announce(_)
            | Ask::WatchService(_) => None,
            Ask::GetOutcome(ask) => self
                .script
                .answers_outcome_queries
                .then(|| self.outcome_of(ask.xid)),
            Ask::StartSaga(start) => {
                let asked = |(_, ask): &&Frame| matches!(ask, Ask::StartSaga(_));
                // Lose the response to the first request.
                if self.frames.iter().filter(asked).count() == 1 {
                    return false;
                }
                let is_other = |(_, ask): &Frame| matches!(ask, Ask::StartSaga(before) if before.xid == start.xid && before.request != start.request);
                if self.frames.iter().any(is_other) {
                    Some(Event::Refusal(refusal(Code::OtherSaga, "it has one")))
                } else {
                    Some(saga(&start))
                }
            }
            Ask::Close(_) => return false,
        };
        answer.is_none_or(|answer| send_event(out, tag, answer))
    }

    fn lease(&self, worker: u32) -> Event {
        let of_worker = |xid: &&u64| **xid & 0x1fff == u64::from(worker);
        Event::Lease(Lease {
            worker,
            floor_ms: self.floor_ms,
            ceiling_ms: self.floor_ms + 1_000_000,
            ttl_ms: self.script.ttl_ms,
            cluster_id: vec![3; 16].into(),
            proof_key: vec![4; 32].into(),
            begun_through: self
                .begun
                .iter()
                .filter(of_worker)
                .max()
                .copied()
                .unwrap_or(0),
        })
    }

    fn begin(&mut self, xid: u64, name: &str) -> Option<Event> {
        if name == "one too many" {
            let refusal = Some(Refusal {
                retry_after_ms: 1000,
                ..refusal(Code::Overloaded, "busy")
            });
            return Some(Event::BeginRefused(BeginRefused { xid, refusal }));
        }
        if !self.script.refuses.is_empty() && name == self.script.refuses {
            return Some(Event::BeginRefused(BeginRefused {
                xid,
                refusal: Some(refusal(Code::LimitReached, "too many open transactions")),
            }));
        }
        self.script.logs_begins.then(|| {
            self.begun.insert(xid);
            Event::BegunThrough(BegunThrough { xid })
        })
    }

    /// Handles a commit. Returns `Some(None)` to send no response, and `None` to break the
    /// connection.
    fn commit(&mut self, xid: u64) -> Option<Option<Event>> {
        let decided = |state: &mut Self| {
            if !state.begun.contains(&xid) && state.script.logs_begins {
                return Event::Refusal(refusal(Code::NotBegun, "not begun"));
            }
            Event::Outcome(state.decide(xid, Decision::Commit, |_| {}))
        };
        Some(match self.script.commit {
            OnCommit::Decides => Some(decided(self)),
            OnCommit::BreaksOnce => {
                self.script.commit = OnCommit::Decides;
                decided(self);
                return None;
            }
            OnCommit::Silent => None,
            OnCommit::TimedOut => Some(Event::Outcome(self.decide(
                xid,
                Decision::RollBack,
                |outcome| {
                    outcome.reason = Some(RollBackReason {
                        code: roll_back_reason::Code::TimedOut.into(),
                        detail: String::new(),
                    });
                },
            ))),
            OnCommit::OverloadedOnce => {
                self.script.commit = OnCommit::Decides;
                Some(Event::Refusal(refusal(Code::Overloaded, "busy")))
            }
            OnCommit::Invalid => Some(Event::Refusal(refusal(Code::Invalid, "no such thing"))),
        })
    }

    fn decide(&mut self, xid: u64, decision: Decision, more: impl FnOnce(&mut Outcome)) -> Outcome {
        let outcome = self.decided.entry(xid).or_insert_with(|| {
            let status = match decision {
                Decision::Commit => TransactionStatus::Committing,
                _ => TransactionStatus::RollingBack,
            };
            let mut outcome = Outcome {
                xid,
                status: status.into(),
                decision: decision.into(),
                ..Outcome::default()
            };
            more(&mut outcome);
            outcome
        });
        outcome.clone()
    }

    fn outcome_of(&self, xid: u64) -> Event {
        match self.decided.get(&xid) {
            Some(outcome) => Event::Outcome(outcome.clone()),
            None if self.begun.contains(&xid) => Event::Outcome(Outcome {
                xid,
                status: TransactionStatus::Active.into(),
                ..Outcome::default()
            }),
            None if self.begun.iter().any(|begun| *begun > xid) => {
                Event::Refusal(refusal(Code::Forgotten, "ended long ago"))
            }
            None => Event::Refusal(refusal(Code::NotBegun, "not begun")),
        }
    }
}

fn send_event(out: &Out, tag: u64, event: Event) -> bool {
    let event = TransactionEvent {
        tag,
        body: Some(event),
    };
    out.send(Ok(event)).is_ok()
}
