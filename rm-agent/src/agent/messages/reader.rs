//! Reads a subscription from a broker. A message is acknowledged once it has taken effect or is
//! parked in the subscriber's database, so a failing message blocks only its own key.

use std::{
    collections::HashMap,
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use accede_brokers::{Broker, Receiver, in_time};
use accede_proto::v1::MessageDelivery;
use accede_rules::limits::{BACKOFF_CAP_MS, BACKOFF_FIRST_MS, RETRY_BUDGET};
use futures_util::future::join_all;
use prost::Message as _;
use tokio::{sync::Semaphore, time::sleep};
use tokio_util::sync::CancellationToken;

use super::{BoxError, lease::Lease};
use crate::{
    agent::{
        limits::{PARKED_OUTAGE_PAUSE, RELAY_IDLE_FACTOR, RELAY_IDLE_LONGEST, RELAY_PAUSE},
        phase_two::run_handler_within,
        resource::Resource,
    },
    clock,
    engine::{
        phase_two::finish::PhaseTwoError,
        tables::messages::{
            MessageTables,
            lease::LeaseCandidate,
            parked::{Due, ParkReason, key_id},
        },
    },
    modes::served::Receive,
};

pub(in crate::agent) struct Reader {
    pub(in crate::agent) subscription: String,
    pub(in crate::agent) broker: Broker,
    pub(in crate::agent) database: Arc<Resource>,
    pub(in crate::agent) receive: Arc<dyn Receive>,
    pub(in crate::agent) tables: Arc<dyn MessageTables>,
    /// Limits the number of ordering keys whose messages are handled concurrently.
    pub(in crate::agent) limiter: Arc<Semaphore>,
    /// How long a handler may take.
    pub(in crate::agent) limit: Duration,
    /// Whether a message has failed on its first attempt since the handler last succeeded. Further
    /// failures then count as an outage, as they do at the coordinator, and use up no retries.
    pub(in crate::agent) in_outage: AtomicBool,
}

impl Reader {
    pub(super) async fn check(&self) -> Result<(), accede_brokers::Error> {
        self.broker
            .receiver(self.receive.topic(), &self.subscription)
            .await
            .map(drop)
    }

    /// Reads messages whenever this agent holds the subscription's lease, until `stop` is
    /// cancelled.
    pub(super) async fn run(self, agent: String, stop: CancellationToken) {
        let candidate = LeaseCandidate::new(&agent, Some(&self.subscription));
        let mut lease = Lease::new(Arc::clone(&self.tables), candidate);
        let work = async {
            self.database.until_judged().await;
            loop {
                self.until_lease_is(true, &mut lease).await;
                tokio::select! {
                    () = self.until_lease_is(false, &mut lease) => {}
                    () = self.until_failed(self.read()) => {}
                    () = self.until_failed(self.retry_parked()) => {}
                }
                // The lease was lost or reading failed. A failure may affect only this agent, so
                // release the lease to let another agent take over.
                lease.hand_over().await;
                sleep(RELAY_PAUSE).await;
            }
        };
        stop.run_until_cancelled(work).await;
        lease.hand_over().await;
    }

    async fn until_lease_is(&self, held: bool, lease: &mut Lease) {
        let mut holds = async || {
            if self.database.is_copy() {
                return Ok(false);
            }
            lease
                .try_hold()
                .await
                .inspect_err(|reason| self.warn(reason))
        };
        while holds().await != Ok(held) {
            sleep(RELAY_PAUSE).await;
        }
    }

    /// Runs `work` until it fails, and then pauses. While the broker is down, the pause gives the
    /// concurrent retries of parked messages time to run.
    async fn until_failed(&self, work: impl Future<Output = Result<Infallible, BoxError>>) {
        let Err(reason) = work.await;
        self.warn(&*reason);
        sleep(RELAY_PAUSE).await;
    }

    fn warn(&self, reason: &dyn std::error::Error) {
        let Self {
            subscription,
            broker,
            ..
        } = self;
        tracing::warn!(subscription, ?broker, %reason, "could not receive messages; will retry");
    }

    async fn read(&self) -> Result<Infallible, BoxError> {
        let mut receiver = self
            .broker
            .receiver(self.receive.topic(), &self.subscription)
            .await?;
        if receiver.forgets_position() {
            self.resume(&mut *receiver).await?;
        }
        loop {
            let mut by_key: HashMap<String, Vec<MessageDelivery>> = HashMap::new();
            for message in in_time(receiver.next()).await? {
                by_key.entry(key_id(&message)).or_default().push(message);
            }
            if by_key.is_empty() {
                continue;
            }
            // The lease is given up only at its next renewal.
            if self.database.is_copy() {
                return Err("this database may be a copy, so it receives no messages".into());
            }
            let keys: Vec<&str> = by_key.keys().map(String::as_str).collect();
            let parked = self.tables.parked_keys(&self.subscription, &keys).await?;
            let work = by_key
                .iter()
                .map(|(key, messages)| self.take(messages, parked.contains(key)));
            join_all(work)
                .await
                .into_iter()
                .collect::<Result<(), _>>()?;
            self.store_position(receiver.position()).await?;
            in_time(receiver.acknowledge()).await?;
        }
    }

    async fn resume(&self, receiver: &mut dyn Receiver) -> Result<(), BoxError> {
        let stored = self.tables.position(&self.subscription).await?;
        in_time(receiver.resume(stored.as_deref())).await?;
        Ok(self.store_position(receiver.position()).await?)
    }

    async fn store_position(&self, position: Option<String>) -> Result<(), PhaseTwoError> {
        match position {
            Some(position) => {
                self.tables
                    .store_position(&self.subscription, &position)
                    .await
            }
            None => Ok(()),
        }
    }

    /// Handles the messages of one ordering key. Parks the first one that fails and all after it.
    async fn take(
        &self,
        messages: &[MessageDelivery],
        mut is_behind: bool,
    ) -> Result<(), PhaseTwoError> {
        let _permit = self.limiter.acquire().await;
        for message in messages {
            let handled = if is_behind {
                Err(ParkReason::BEHIND)
            } else {
                self.attempt(message, 0).await
            };
            if let Err(reason) = handled {
                self.tables
                    .park(&self.subscription, message, &reason)
                    .await?;
                is_behind = true;
            }
        }
        Ok(())
    }

    async fn retry_parked(&self) -> Result<Infallible, BoxError> {
        loop {
            let begun = clock::now();
            let due = self.tables.due(&self.subscription, None).await?;
            if due.is_empty() {
                sleep(RELAY_IDLE_LONGEST.max((clock::now() - begun) * RELAY_IDLE_FACTOR)).await;
            }
            let work = due.into_iter().map(|first| self.retry_key(first));
            join_all(work)
                .await
                .into_iter()
                .collect::<Result<(), _>>()?;
        }
    }

    /// Retries the parked messages of one ordering key for a limited time, so that other keys are
    /// not starved.
    async fn retry_key(&self, first: Due) -> Result<(), PhaseTwoError> {
        let _permit = self.limiter.acquire().await;
        let (key, until) = (key_id(&first.message), clock::now() + RELAY_PAUSE);
        let mut next = Some(first);
        while let Some(due) = next.filter(|_| clock::now() < until) {
            if let Err(reason) = self.attempt(&due.message, due.failures).await {
                return self.tables.park_again(&due.row, &reason).await;
            }
            self.tables.unpark(due.row).await?;
            next = self.tables.due(&self.subscription, Some(&key)).await?.pop();
        }
        Ok(())
    }

    async fn attempt(&self, message: &MessageDelivery, failures: u32) -> Result<(), ParkReason> {
        let payload = message.encode_to_vec();
        let handled = run_handler_within(self.limit, self.receive.receive(None, &payload)).await;
        let Err(error) = handled else {
            self.in_outage.store(false, Ordering::Relaxed);
            return Ok(());
        };
        tracing::warn!(subscription = self.subscription, id = message.id(), %error, "a message is parked");
        let begins = failures == 0 && matches!(error, PhaseTwoError::Failed { .. });
        let in_outage = self.in_outage.fetch_or(begins, Ordering::Relaxed);
        Err(park_reason(error, failures, in_outage && !begins))
    }
}

/// Decides whether and when a failed message is retried, with the same retry budget and backoff
/// that the coordinator uses for its deliveries.
fn park_reason(error: PhaseTwoError, before: u32, in_outage: bool) -> ParkReason {
    let (failures, problem, pause) = match error {
        PhaseTwoError::Unavailable { reason } => (before, reason, Some(RELAY_PAUSE)),
        PhaseTwoError::Failed { reason } if in_outage => {
            (before, reason, Some(PARKED_OUTAGE_PAUSE))
        }
        PhaseTwoError::Failed { reason } if before + 1 < RETRY_BUDGET => {
            let pause = (BACKOFF_FIRST_MS << before).min(BACKOFF_CAP_MS);
            (before + 1, reason, Some(Duration::from_millis(pause)))
        }
        PhaseTwoError::Failed { reason } | PhaseTwoError::Stuck { reason, .. } => {
            (before + 1, reason, None)
        }
    };
    ParkReason {
        failures,
        problem,
        pause,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handler_failures_use_up_a_messages_retries_but_outages_do_not() {
        let failed = |before| {
            park_reason(
                PhaseTwoError::Failed {
                    reason: String::new(),
                },
                before,
                false,
            )
            .pause
            .map(|pause| pause.as_millis())
        };
        assert_eq!(
            [0, 1, 14, 15].map(failed),
            [Some(100), Some(200), Some(30_000), None]
        );
        let outage = park_reason(
            PhaseTwoError::Unavailable {
                reason: String::new(),
            },
            15,
            false,
        );
        assert_eq!((outage.failures, outage.pause), (15, Some(RELAY_PAUSE)));
        let reason = String::new();
        let all_fail = park_reason(PhaseTwoError::Failed { reason }, 15, true);
        assert_eq!(
            (all_fail.failures, all_fail.pause),
            (15, Some(PARKED_OUTAGE_PAUSE))
        );
    }
}
