//! Relays the messages in a database's outbox, in order and from one agent at a time.
//!
//! A row in the outbox is either unsent or in an unknown state, and accepted messages are deleted.
//! Nothing depends on in-memory state. An agent that takes over after a crash may resend some
//! messages, and subscribers discard the duplicates.
//!
//! An agent that cannot delete accepted messages sends nothing more until it has deleted them.

use std::{
    collections::{HashMap, HashSet},
    pin::pin,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use accede_proto::v1::{MessageRefused, OutgoingMessage, message_refused::Code};
use async_trait::async_trait;
use prost::Message as _;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{BoxError, lease::Lease};
use crate::{
    agent::{
        limits::{
            RELAY_BATCH, RELAY_BATCH_BYTES, RELAY_DELETE_AFTER, RELAY_FAST_POLL,
            RELAY_FULL_READ_PERIOD, RELAY_IDLE_FACTOR, RELAY_IDLE_FIRST, RELAY_IDLE_LONGEST,
            RELAY_MAX_PENDING_DELETES, RELAY_NO_TABLE, RELAY_PAUSE, RELAY_TOPIC_PAUSE,
        },
        resource::{RelayProblem, Resource},
    },
    clock,
    engine::{
        phase_two::finish::PhaseTwoError,
        tables::messages::{
            MessageTables, RowKey,
            lease::LeaseCandidate,
            no_table,
            outbox::{Disposition, Waiting},
            refusal::WriteError,
        },
    },
};

/// The result for each message of a request: accepted, so that its row can be deleted, or refused.
pub(super) type Outcomes = Vec<Result<(), MessageRefused>>;

/// The destination of a relay: the coordinator or a broker.
#[async_trait]
pub(super) trait Transport: Send {
    /// Called before each poll of the outbox.
    async fn ready(&mut self, lease: &mut Lease) -> Result<(), BoxError>;

    /// Sends messages. If one is refused, so are the later messages with its ordering key.
    async fn send(&mut self, messages: Vec<OutgoingMessage>) -> Result<Outcomes, BoxError>;
}

/// The topic and the key of messages that must stay in order.
pub(super) type OrderingKey = (String, String);

pub(super) fn ordering_key(message: &OutgoingMessage) -> Option<OrderingKey> {
    message.key.clone().map(|key| (message.topic.clone(), key))
}

pub(super) struct Relay {
    database: Arc<Resource>,
    tables: Arc<dyn MessageTables>,
    transport: Box<dyn Transport>,
    lease: Lease,
    /// Topics whose messages were refused, and when to retry each of them.
    closed: HashMap<String, Instant>,
    /// Until this instant, the relay skips the fast outbox query, which cannot see global
    /// decisions, because it last returned a full page or a message that may have to wait.
    full_read_until: Instant,
    /// Outbox rows of messages that were sent or dropped, and are not deleted yet. One DELETE for
    /// many scans of the outbox costs far less than one each.
    pending_deletes: Vec<RowKey>,
    deleted_at: Instant,
    /// The relay has verified that it may delete outbox rows, and the database has not failed
    /// since.
    can_delete: bool,
    /// The database has refused a read of the outbox, so the relay verifies that it may delete rows
    /// even if it has never seen a message.
    was_refused: bool,
}

/// The result of one pass through the outbox.
#[derive(Debug, PartialEq, Eq)]
enum PassResult {
    /// Some messages were sent or dropped, and there may be more.
    Progress,
    /// No message can be sent now.
    Idle,
    /// Another agent holds the lease.
    NoLease,
}

/// The state of one scan of the outbox. Once a message is held back, later messages with its
/// ordering key (`held`) wait for the next scan, as do messages of paused topics (`closed`).
#[derive(Debug, Default)]
struct Pass {
    held: HashSet<OrderingKey>,
    closed: Vec<String>,
    /// Rows that were sent or dropped, and are not deleted yet.
    gone: Vec<RowKey>,
}

impl Relay {
    pub(super) fn new(
        database: Arc<Resource>,
        tables: Arc<dyn MessageTables>,
        transport: Box<dyn Transport>,
        agent: &str,
    ) -> Self {
        let lease = Lease::new(Arc::clone(&tables), LeaseCandidate::new(agent, None));
        Self {
            database,
            tables,
            transport,
            lease,
            closed: HashMap::new(),
            full_read_until: clock::now(),
            pending_deletes: Vec::new(),
            deleted_at: clock::now(),
            can_delete: false,
            was_refused: false,
        }
    }

    /// Relays messages until `stop` is cancelled.
    pub(super) async fn run(mut self, stop: CancellationToken) {
        stop.run_until_cancelled(self.keep_sending()).await;
        // If deleting the sent rows fails, the next agent sends their messages again, which is
        // harmless.
        let _ = timeout(RELAY_PAUSE, self.flush_deletes()).await;
        self.lease.hand_over().await;
    }

    async fn keep_sending(&mut self) {
        // A role that sends no messages may not see the table.
        loop {
            let reason = match self.tables.has("accede_outbox").await {
                Ok(true) => break,
                Ok(false) => no_table("accede_outbox").to_string(),
                Err(error) => error.to_string(),
            };
            *self.database.relay_problem.lock() = Some(RelayProblem {
                reason,
                is_stopped: false,
            });
            sleep(RELAY_NO_TABLE).await;
        }
        self.until_judged().await;
        let mut pause = RELAY_IDLE_FIRST;
        loop {
            let ready = self.ready().await;
            let begun = clock::now();
            let passed = match ready {
                Ok(()) => self.poll_outbox(pause == RELAY_IDLE_LONGEST).await,
                Err(reason) => Err(reason),
            };
            self.report(passed.as_ref().err());
            match passed {
                Ok(PassResult::Progress) => pause = RELAY_IDLE_FIRST,
                Ok(PassResult::NoLease) => sleep(RELAY_IDLE_LONGEST).await,
                Ok(PassResult::Idle) => {
                    // A poll is slow if many unsendable messages are waiting, so back off.
                    if let Some(slow) = (clock::now() - begun).checked_sub(RELAY_FAST_POLL) {
                        sleep((slow * RELAY_IDLE_FACTOR).min(RELAY_TOPIC_PAUSE)).await;
                    }
                    pause = match timeout(pause, self.tables.written()).await {
                        // This process wrote a message, but its local commit or global decision may
                        // be pending, so poll frequently again.
                        Ok(()) => RELAY_IDLE_FIRST,
                        Err(_) => (pause * 2).min(RELAY_IDLE_LONGEST),
                    };
                }
                Err(reason) => {
                    if reason.is::<WriteError>() || reason.is::<PhaseTwoError>() {
                        self.can_delete = false;
                    }
                    let failure = reason.downcast_ref::<PhaseTwoError>();
                    self.was_refused |= matches!(failure, Some(PhaseTwoError::Stuck { .. }));
                    // The failure may affect only this agent, so release the lease to let another
                    // agent take over.
                    self.lease.hand_over().await;
                    sleep(RELAY_PAUSE).await;
                }
            }
        }
    }

    /// A database that takes no writes gets no verdict, so this reports meanwhile why nothing is sent.
    async fn until_judged(&mut self) {
        let database = Arc::clone(&self.database);
        let mut judged = pin!(database.until_judged());
        while timeout(RELAY_PAUSE, &mut judged).await.is_err() {
            let checked = self.check_delete().await;
            self.report(checked.err().as_ref());
        }
    }

    async fn ready(&mut self) -> Result<(), BoxError> {
        if self.database.is_copy() {
            return Err("this database may be a copy, so its messages are not sent".into());
        }
        self.check_delete().await?;
        self.transport.ready(&mut self.lease).await
    }

    /// Checks, before anything is sent, that sent rows can be deleted. The check is skipped for a
    /// service that sends no messages, so its database role needs no privileges.
    async fn check_delete(&mut self) -> Result<(), BoxError> {
        let is_due = self.was_refused || self.database.needs_relay.load(Ordering::Relaxed);
        if is_due && !self.can_delete {
            self.flush_deletes().await?;
            self.tables.check_delete().await?;
            self.can_delete = true;
        }
        Ok(())
    }

    /// Makes the error of the last attempt to send messages, if any, available to health checks,
    /// and logs it. An error that stops the relay is logged only once.
    fn report(&self, error: Option<&BoxError>) {
        let problem = error.map(|error| RelayProblem {
            reason: error.to_string(),
            is_stopped: matches!(
                error.downcast_ref::<WriteError>(),
                Some(WriteError::Refused(_))
            ),
        });
        let before = std::mem::replace(&mut *self.database.relay_problem.lock(), problem.clone());
        let resource = &*self.database.name;
        match &problem {
            Some(RelayProblem {
                reason,
                is_stopped: false,
            }) => {
                tracing::warn!(%resource, %reason, "could not send messages; will retry");
            }
            Some(RelayProblem { reason, .. }) if before != problem => {
                tracing::error!(%resource, %reason, "stopped sending messages until this is fixed");
            }
            None if before.is_some_and(|before| before.is_stopped) => {
                tracing::info!(%resource, "resumed sending messages");
            }
            _ => {}
        }
    }

    async fn poll_outbox(&mut self, is_idle: bool) -> Result<PassResult, BoxError> {
        if is_idle && self.tables.is_empty().await? {
            return Ok(PassResult::Idle);
        }
        self.pass().await
    }

    /// Scans the outbox from its start to the last row that existed when the pass began. Without
    /// that bound:
    ///
    /// 1. The first page is read while row 5 is not committed.
    /// 2. Row 5 commits, and then row 900, the next one of its key.
    /// 3. The second page has row 900, which overtakes row 5.
    async fn pass(&mut self) -> Result<PassResult, BoxError> {
        let closed = self
            .closed
            .iter()
            .filter(|(_, until)| clock::now() < **until);
        let mut pass = Pass {
            closed: closed.map(|(topic, _)| topic.clone()).collect(),
            ..Pass::default()
        };
        let tables = Arc::clone(&self.tables);
        let mut page = self.first_page(&pass.closed).await?;
        let end = page.first().and_then(|first| first.newest.clone());
        let mut passed = PassResult::Idle;
        // The rows of the previous page that were sent or dropped. They are also the last entries
        // of `pending_deletes`.
        let mut gone: Vec<RowKey> = Vec::new();
        while let Some(last) = page.last().map(|last| last.row.id) {
            self.database.needs_relay.store(true, Ordering::Relaxed);
            self.check_delete().await?;
            if !self.lease.try_hold().await? {
                passed = PassResult::NoLease;
                break;
            }
            let closed = pass.closed.clone();
            let more = end
                .as_ref()
                .filter(|end| page.len() == RELAY_BATCH && last < end.id);
            let next = async {
                match more {
                    Some(end) => tables.read_on(last, end, RELAY_BATCH, &closed).await,
                    None => Ok(Vec::new()),
                }
            };
            let (sent, next, deleted) =
                tokio::join!(self.send_page(page, &mut pass), next, tables.delete(&gone));
            if deleted.is_ok() {
                self.pending_deletes
                    .truncate(self.pending_deletes.len() - gone.len());
            }
            // Remember the sent rows before returning any error, so that they are not sent again.
            gone = std::mem::take(&mut pass.gone);
            self.pending_deletes.extend_from_slice(&gone);
            deleted?;
            sent?;
            page = next?;
            if !gone.is_empty() {
                passed = PassResult::Progress;
            }
        }
        let is_due = self.pending_deletes.len() >= RELAY_MAX_PENDING_DELETES
            || clock::now() - self.deleted_at >= RELAY_DELETE_AFTER;
        if is_due || passed == PassResult::NoLease {
            self.flush_deletes().await?;
        }
        Ok(passed)
    }

    async fn first_page(&mut self, closed: &[String]) -> Result<Vec<Waiting>, BoxError> {
        if clock::now() >= self.full_read_until {
            let page = self
                .tables
                .read_fast(RELAY_BATCH, closed, &self.pending_deletes)
                .await?;
            if page.len() < RELAY_BATCH
                && page
                    .iter()
                    .all(|waiting| waiting.disposition == Disposition::Send)
            {
                return Ok(page);
            }
            self.full_read_until = clock::now() + RELAY_FULL_READ_PERIOD;
        }
        self.flush_deletes().await?;
        Ok(self.tables.read(RELAY_BATCH, closed).await?)
    }

    async fn flush_deletes(&mut self) -> Result<(), BoxError> {
        self.deleted_at = clock::now();
        self.tables.delete(&self.pending_deletes).await?;
        self.pending_deletes.clear();
        Ok(())
    }

    /// Sends the sendable messages of a page, in requests of about `RELAY_BATCH_BYTES` at most.
    async fn send_page(&mut self, page: Vec<Waiting>, pass: &mut Pass) -> Result<(), BoxError> {
        let (mut request, mut bytes) = (Vec::new(), 0);
        for waiting in page {
            let ordering_key = ordering_key(&waiting.message);
            let is_held = ordering_key
                .as_ref()
                .is_some_and(|ordering_key| pass.held.contains(ordering_key));
            if waiting.disposition == Disposition::Drop {
                pass.gone.push(waiting.row);
            } else if waiting.disposition == Disposition::Wait
                || is_held
                || pass.closed.contains(&waiting.message.topic)
            {
                pass.held.extend(ordering_key);
            } else if let Some(defect) = &waiting.defect {
                self.set_aside(&waiting.row, defect).await?;
                pass.held.extend(ordering_key);
            } else {
                bytes += waiting.message.encoded_len();
                request.push(waiting);
            }
            if bytes >= RELAY_BATCH_BYTES {
                bytes = 0;
                self.send(std::mem::take(&mut request), pass).await?;
            }
        }
        self.send(request, pass).await
    }

    async fn send(&mut self, request: Vec<Waiting>, pass: &mut Pass) -> Result<(), BoxError> {
        if request.is_empty() {
            return Ok(());
        }
        let messages = request.iter().map(|waiting| waiting.message.clone());
        let outcomes = self.transport.send(messages.collect()).await?;
        let mut impossible = Vec::new();
        for (Waiting { row, message, .. }, outcome) in request.into_iter().zip(outcomes) {
            let Err(refused) = outcome else {
                self.closed.remove(&message.topic);
                pass.gone.push(row);
                continue;
            };
            pass.held.extend(ordering_key(&message));
            match refused.code() {
                Code::NeverPossible => impossible.push((row, refused.reason)),
                Code::BehindAnother => {}
                _ if pass.closed.contains(&message.topic) => {}
                Code::NobodyListens | Code::TooMuchWaiting | Code::Unspecified => {
                    self.close(&message.topic, &refused);
                    pass.closed.push(message.topic);
                }
            }
        }
        // Set the unsendable messages aside last, so that a failure here does not lose track of the
        // accepted messages.
        for (row, reason) in impossible {
            self.set_aside(&row, &reason).await?;
        }
        Ok(())
    }

    async fn set_aside(&mut self, row: &RowKey, reason: &str) -> Result<(), BoxError> {
        tracing::error!(
            resource = %self.database.name,
            row = row.id,
            reason,
            "a message can never be sent as it is, and blocks later messages with its key; \
             see `accede message list URL --stuck`"
        );
        Ok(self.tables.set_aside(row, reason).await?)
    }

    /// Pauses a topic after one of its messages was refused.
    fn close(&mut self, topic: &str, refused: &MessageRefused) {
        let pause = match refused.retry_after_ms {
            0 => RELAY_TOPIC_PAUSE,
            pause => Duration::from_millis(pause.into()),
        };
        let again = clock::now() + pause;
        if self.closed.insert(topic.to_owned(), again).is_none() {
            tracing::warn!(
                resource = %self.database.name,
                topic,
                reason = refused.reason,
                "a topic's messages are currently refused; they stay in accede_outbox"
            );
        }
    }
}
