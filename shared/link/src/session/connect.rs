//! The session's background task, which connects, opens the stream, reads events and reconnects.

use std::{
    error::Error as _,
    mem::{Discriminant, discriminant},
    sync::Arc,
    time::Duration,
};

use accede_proto::{
    header,
    v1::{Refusal, refusal::Code},
};
use futures_util::stream::{self, Stream, StreamExt as _};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, timeout},
};
use tonic::{Status, Streaming, transport::Channel};

use super::{
    ClusterId, ConnectProblem, Credentials, Dialer, Frames, Outbound, QueuedFrames, Role,
    SessionStatus,
    address::Members,
    frames::Headers,
    limits,
    shared::{Next, Shared, Taken},
    unary::{Connection, Lent},
};
use crate::clock;

/// How often a warning is repeated while there is no connection.
const LOG_REMINDER_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Runner<F: Frames> {
    shared: Arc<Shared<F>>,
    role: Arc<dyn Role<F>>,
    members: Members,
    credentials: Credentials,
    /// The headers of the most recent connection.
    headers: Arc<Headers>,
    lent: Arc<Lent>,
    cluster: Option<ClusterId>,
    generation: u64,
    /// When the current connection received its opening response. `None` while disconnected.
    opened_at: Option<Instant>,
    failures: u32,
    /// Number of consecutive attempts that reached a different cluster.
    other_cluster_attempts: usize,
    since: Instant,
    logged: Vec<Discriminant<ConnectProblem>>,
    logged_at: Instant,
    reopen: watch::Receiver<u64>,
}

type Events<F> = Streaming<<F as Frames>::Event>;

impl<F: Frames> Runner<F> {
    pub(super) fn new(
        shared: Arc<Shared<F>>,
        role: Arc<dyn Role<F>>,
        members: Members,
        credentials: Credentials,
        cluster: Option<ClusterId>,
    ) -> Self {
        let now = clock::now();
        let reopen = shared.reopen.subscribe();
        Self {
            shared,
            role,
            members,
            credentials,
            headers: Arc::default(),
            lent: Lent::register(),
            cluster,
            generation: 0,
            opened_at: None,
            failures: 0,
            other_cluster_attempts: 0,
            since: now,
            logged: Vec::new(),
            logged_at: now,
            reopen,
        }
    }

    /// Runs until the session is closed.
    pub(super) async fn run(mut self) {
        let shared = Arc::clone(&self.shared);
        tokio::select! {
            () = shared.cancel.cancelled() => {}
            () = self.keep_connected() => {}
        }
        shared.status.send_replace(SessionStatus::Closed);
        shared.cancel.cancel();
        shared.end();
        if self.opened_at.take().is_some() {
            self.role.disconnected();
        }
    }

    async fn keep_connected(&mut self) {
        loop {
            let problem = self.connection().await;
            self.lent.set(None);
            let lived = self.opened_at.take().map(|opened_at| {
                self.shared.connection_lost(&problem.to_string());
                self.role.disconnected();
                clock::now().saturating_duration_since(opened_at)
            });
            if self.shared.is_closing() && self.shared.is_drained() {
                return;
            }
            if matches!(problem, ConnectProblem::OpenedAnew { .. }) {
                continue;
            }
            if self.next_member(&problem, lived.is_some()) {
                continue;
            }
            self.report(&problem, lived.is_some());
            if lived.is_some_and(|lived| lived >= self.shared.limits.stable_after) {
                self.failures = 0;
            } else {
                self.failures = self.failures.saturating_add(1);
            }
            self.leave_cluster_if_gone(&problem);
            sleep(self.pause()).await;
        }
    }

    /// Selects another member to connect to, even after an open connection was lost, because the
    /// previous member may have crashed. Returns true if a follower redirected to the leader, which
    /// does not count as a failure.
    fn next_member(&mut self, problem: &ConnectProblem, was_open: bool) -> bool {
        let is_redirected = match problem {
            ConnectProblem::Refused { refusal, .. } => {
                !was_open && refusal.code() == Code::NotLeader
            }
            _ => false,
        };
        let leader = self
            .headers
            .response_header(header::LEADER)
            .filter(|_| is_redirected);
        self.members.next_member(leader)
    }

    /// Once every address belongs to a different cluster, asks the session's owner whether to leave
    /// the previous cluster. One foreign address may be a mistake while the right coordinator is
    /// down.
    fn leave_cluster_if_gone(&mut self, problem: &ConnectProblem) {
        if !matches!(problem, ConnectProblem::OtherCluster { .. }) {
            self.other_cluster_attempts = 0;
            return;
        }
        self.other_cluster_attempts += 1;
        if self.other_cluster_attempts < self.members.len() {
            return;
        }
        self.other_cluster_attempts = 0;
        if self.role.leaves_cluster(problem) {
            tracing::warn!(
                service = F::SERVICE,
                former = self.cluster.map(tracing::field::display),
                "the previous cluster is gone, and this process has no state that belongs to \
                 it; joining the cluster that responds"
            );
            self.cluster = None;
        }
    }

    /// Returns the delay before the next attempt. Backoff applies only after every address has
    /// failed in this round.
    fn pause(&self) -> Duration {
        let count = u32::try_from(self.members.len()).unwrap_or(u32::MAX);
        let rounds = self.failures / count;
        if self.failures > 0 && !self.failures.is_multiple_of(count) {
            return Duration::ZERO;
        }
        limits::backoff(&self.shared.limits, rounds, rand::random())
    }

    /// Publishes a failure in the status, and logs it once per outage and kind of failure.
    fn report(&mut self, problem: &ConnectProblem, was_open: bool) {
        let now = clock::now();
        if was_open {
            self.since = now;
            self.logged.clear();
        }
        self.shared.status.send_replace(SessionStatus::Connecting {
            problem: Some(problem.clone()),
            since: self.since,
        });
        let kind = discriminant(problem);
        let reminder = now.saturating_duration_since(self.logged_at) >= LOG_REMINDER_INTERVAL;
        if self.logged.contains(&kind) && !reminder {
            tracing::debug!(service = F::SERVICE, %problem, "still not connected");
            return;
        }
        if !self.logged.contains(&kind) {
            self.logged.push(kind);
        }
        self.logged_at = now;
        let needs_operator = matches!(
            problem,
            ConnectProblem::OtherCluster { .. } | ConnectProblem::NotAccepted { .. }
        );
        if needs_operator {
            tracing::error!(service = F::SERVICE, %problem, "cannot work with this coordinator");
        } else if was_open {
            tracing::warn!(
                service = F::SERVICE,
                %problem,
                "lost the connection to the coordinator, reconnecting"
            );
        } else {
            tracing::warn!(
                service = F::SERVICE,
                %problem,
                since_ms = now.saturating_duration_since(self.since).as_millis() as u64,
                "not connected to a coordinator, retrying"
            );
        }
    }

    /// Runs one connection until it ends, and returns the reason.
    async fn connection(&mut self) -> ConnectProblem {
        let address = self.members.current().to_owned();
        self.generation += 1;
        let writer = Writer(Arc::new(Notify::new()));
        let events = match self.open(&address, &writer.0).await {
            Ok(events) => events,
            Err(problem) => return problem,
        };
        self.read(&address, events).await
    }

    /// Connects, sends the opening frame and checks the response.
    async fn open(
        &mut self,
        address: &str,
        writable: &Arc<Notify>,
    ) -> Result<Events<F>, ConnectProblem> {
        let unreachable = |reason: String| ConnectProblem::Unreachable {
            address: address.to_owned(),
            reason,
        };
        let limits = self.shared.limits;
        let dialer = Dialer::new(address, &self.credentials).map_err(unreachable)?;
        let mut of_request = self.role.headers();
        of_request.extend(dialer.authorization.clone().map(|it| ("authorization", it)));
        self.headers = Arc::new(Headers {
            of_request,
            ..Headers::default()
        });
        let channel = timeout(
            limits.connect,
            dialer.connect(|endpoint| limits::applied(&limits, endpoint)),
        )
        .await
        .map_err(|_| unreachable(format!("no connection within {:?}", limits.connect)))?
        .map_err(|error| unreachable(root_cause(&error)))?;
        let tag = self.shared.next_tag();
        let opened = async {
            self.reopen.mark_changed();
            while self.reopen.borrow_and_update().has_changed() {
                let authorization = dialer.authorization.clone();
                self.role.dialed(channel.clone(), authorization).await;
            }
            let opening = F::request(tag, self.role.opening(self.cluster));
            let requests = requests(&self.shared, self.generation, writable, opening);
            let outbound = Outbound::new(requests, Arc::clone(&self.headers));
            first_event::<F>(channel.clone(), outbound).await
        };
        let (first, events) = timeout(limits.opening, opened)
            .await
            .map_err(|_| ConnectProblem::NotACoordinator {
                address: address.to_owned(),
                reason: format!(
                    "no response to the opening frame within {:?}",
                    limits.opening
                ),
            })?
            .map_err(|status| not_opened(address, &status))?;
        let (cluster, again) = self.check_opening(address, tag, first)?;
        self.cluster = Some(cluster);
        if let Some(list) = self.headers.response_header(header::MEMBERS) {
            self.members.learn(list);
        }
        // Start sending queued frames only now, so that the frames that the session's owner resends
        // go first.
        self.shared.go_live(self.generation, writable, again);
        let connection = Connection {
            channel,
            authorization: dialer.authorization,
        };
        self.lent.set(Some((cluster, connection)));
        self.start(address, cluster);
        Ok(events)
    }

    fn check_opening(
        &mut self,
        address: &str,
        tag: u64,
        first: Option<F::Event>,
    ) -> Result<(ClusterId, Vec<F::Ask>), ConnectProblem> {
        let not_a_coordinator = |reason: &str| ConnectProblem::NotACoordinator {
            address: address.to_owned(),
            reason: reason.to_owned(),
        };
        let event =
            first.ok_or_else(|| not_a_coordinator("it closed the stream without a response"))?;
        let (response_tag, body) = F::event(event);
        if response_tag != tag && response_tag != 0 {
            return Err(not_a_coordinator(
                "its first event responds to a request that was not sent",
            ));
        }
        let body = body
            .ok_or_else(|| not_a_coordinator("its first event is empty or of an unknown kind"))?;
        let body = match F::refusal(body) {
            Ok(refusal) => return Err(self.opening_refused(address, refusal)),
            Err(body) => body,
        };
        let theirs = F::cluster_id(&body).ok_or_else(|| {
            not_a_coordinator("its first event is not a response to the opening frame")
        })?;
        let theirs = ClusterId::from_wire(theirs).ok_or_else(|| {
            not_a_coordinator(&format!(
                "its cluster id has {} bytes instead of 16",
                theirs.len()
            ))
        })?;
        if let Some(ours) = self.cluster.filter(|ours| *ours != theirs) {
            return Err(ConnectProblem::OtherCluster {
                address: address.to_owned(),
                ours: ours.to_string(),
                theirs: format!("it belongs to {theirs}"),
            });
        }
        // Before the role, which may begin a transaction at once.
        self.lent.set_key(F::proof_key(&body));
        let again = self
            .role
            .opened(body, theirs, &QueuedFrames(&self.shared))
            .map_err(|reason| ConnectProblem::NotAccepted {
                address: address.to_owned(),
                reason,
            })?;
        Ok((theirs, again))
    }

    fn opening_refused(&self, address: &str, refusal: Refusal) -> ConnectProblem {
        self.role.opening_refused(&refusal);
        if refusal.code() == Code::OtherCluster {
            return ConnectProblem::OtherCluster {
                address: address.to_owned(),
                ours: self
                    .cluster
                    .map_or_else(|| "unknown".to_owned(), |ours| ours.to_string()),
                theirs: refusal.message,
            };
        }
        ConnectProblem::Refused {
            address: address.to_owned(),
            refusal: Box::new(refusal),
        }
    }

    fn start(&mut self, address: &str, cluster: ClusterId) {
        let now = clock::now();
        self.opened_at = Some(now);
        self.logged.clear();
        tracing::info!(
            service = F::SERVICE,
            %address,
            %cluster,
            after_ms = now.saturating_duration_since(self.since).as_millis() as u64,
            "connected to the coordinator"
        );
        self.shared.status.send_replace(SessionStatus::Connected {
            address: address.to_owned(),
            cluster,
        });
    }

    /// Dispatches events until the connection ends.
    async fn read(&mut self, address: &str, events: Events<F>) -> ConnectProblem {
        let mut events = events.ready_chunks(limits::READ_CHUNK);
        loop {
            let chunk = tokio::select! {
                chunk = events.next() => chunk,
                Ok(()) = self.reopen.changed() => {
                    return ConnectProblem::OpenedAnew {
                        address: address.to_owned(),
                    };
                }
            };
            let Some(chunk) = chunk else {
                break;
            };
            for event in chunk {
                let event = match event {
                    Ok(event) => event,
                    Err(status) => {
                        return ConnectProblem::Unreachable {
                            address: address.to_owned(),
                            reason: explain(&status),
                        };
                    }
                };
                if let Next::TryAnotherMember(refusal) = self.dispatch(event) {
                    return ConnectProblem::Refused {
                        address: address.to_owned(),
                        refusal: Box::new(refusal),
                    };
                }
            }
        }
        ConnectProblem::Unreachable {
            address: address.to_owned(),
            reason: "the coordinator ended the stream".into(),
        }
    }

    fn dispatch(&self, event: F::Event) -> Next {
        match F::event(event) {
            (tag, Some(body)) if tag != 0 => self.shared.answer(&*self.role, tag, body),
            (0, Some(body)) => {
                self.role.news(body);
                Next::Continue
            }
            (tag, _) => {
                tracing::debug!(tag, "ignored an event of an unknown kind");
                Next::Continue
            }
        }
    }
}

/// A guard that wakes the outbound stream's writer when the connection ends for any reason, so that
/// the writer exits. Otherwise the writer would keep the transport alive.
struct Writer(Arc<Notify>);

impl Drop for Writer {
    fn drop(&mut self) {
        self.0.notify_one();
    }
}

async fn first_event<F: Frames>(
    channel: Channel,
    outbound: Outbound<F::Request>,
) -> Result<(Option<F::Event>, Events<F>), Status> {
    let mut events = F::open(channel, outbound).await?;
    let first = events.next().await.transpose()?;
    Ok((first, events))
}

/// Returns the outbound stream: the opening frame, then batches from the queue while the connection
/// is live.
fn requests<F: Frames>(
    shared: &Arc<Shared<F>>,
    generation: u64,
    writable: &Arc<Notify>,
    opening: F::Request,
) -> impl Stream<Item = F::Request> + Send + use<F> {
    let first = stream::once(std::future::ready(opening));
    let state = (Arc::clone(shared), Arc::clone(writable), false);
    let rest = stream::unfold(state, move |(shared, writable, mut live)| async move {
        loop {
            if !live {
                // Wait until the opening response has arrived.
                writable.notified().await;
                live = true;
            }
            // Let other ready tasks queue their frames, so that they are batched in one write.
            tokio::task::yield_now().await;
            match shared.take(generation) {
                Taken::Frames(frames) => {
                    return Some((stream::iter(frames), (shared, writable, live)));
                }
                Taken::Nothing => writable.notified().await,
                Taken::Gone => return None,
            }
        }
    });
    first.chain(rest.flatten())
}

fn not_opened(address: &str, status: &Status) -> ConnectProblem {
    let (address, reason) = (address.to_owned(), explain(status));
    match status.code() {
        tonic::Code::Unauthenticated | tonic::Code::PermissionDenied => {
            ConnectProblem::NotAccepted { address, reason }
        }
        _ => ConnectProblem::Unreachable { address, reason },
    }
}

fn explain(status: &Status) -> String {
    match status.source() {
        Some(source) => format!("{}: {}", status.message(), root_cause(source)),
        None if status.message().is_empty() => status.code().to_string(),
        None => status.message().to_owned(),
    }
}

/// Returns the innermost error's message, because the outer errors only say "transport error".
fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let mut error = error;
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}
