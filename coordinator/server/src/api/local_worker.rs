//! Holds the daemon's own worker lease, which generates XIDs for transactions begun by a unary
//! call.

use std::{sync::Arc, time::Duration};

use accede_core::{
    Command, Epoch, Lease, LeaseWorker, ProcessId, Reply, WallTime, Xid, limits::LEASE_TTL_MS,
};
use accede_proto::v1::{BeginRequest, Refusal};
use parking_lot::Mutex;
use tokio::{sync::oneshot, time::Instant};

use super::proofs;
use crate::{
    clock,
    context::{ServerContext, leadership_lost},
    limits::{LOST_BEGIN_LEADERS, LOST_BEGINS_KEPT},
    pipeline::{queue::Job, reply_to::ReplyTo},
    wire::{
        convert::{self, Checked},
        refusal,
        submit_error::{Answer, SubmitError},
    },
};

/// A lease is renewed after a third of its lifetime.
const RENEW_AFTER: Duration = Duration::from_millis(LEASE_TTL_MS as u64 / 3);
/// A lease is not used in the last third of its lifetime, so that its begins are logged before it
/// expires.
const USABLE: Duration = Duration::from_millis(LEASE_TTL_MS as u64 * 2 / 3);

/// Who generates XIDs under a lease.
#[derive(Clone, Copy)]
pub(crate) enum Owner {
    /// Each leader continues after the last logged XID, so it reveals none before that is logged.
    AllLeaders,
    /// Later leaders only renew the lease.
    ThisLeader,
}

impl Owner {
    fn process(self, epoch: Option<Epoch>) -> Option<ProcessId> {
        match self {
            Self::AllLeaders => Some(ProcessId(0xacce_deac_cede_acce)),
            Self::ThisLeader => epoch.map(ProcessId::of_leader),
        }
    }
}

/// The daemon's own worker, with its lease and its XID generator.
pub(crate) struct LocalWorker {
    context: Arc<ServerContext>,
    owner: Owner,
    held: Mutex<LeaseState>,
    /// Allows only one renewal at a time.
    renewing: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct LeaseState {
    lease: Option<(Lease, Instant)>,
    generator: XidGenerator,
    /// The epoch in which the lease was last renewed.
    epoch: Option<Epoch>,
}

impl LeaseState {
    /// Generates the next XID, or returns `None` if the lease must be acquired or renewed first.
    fn next_xid(&mut self, epoch: Option<Epoch>) -> Option<Xid> {
        let (lease, _) = self
            .lease_in(epoch)
            .filter(|(_, since)| clock::now() - *since < USABLE)?;
        self.generator.generate(&lease, clock::wall())
    }

    /// The lease, if it was renewed in this epoch. Between two leaderships of this daemon, another
    /// leader may have generated XIDs under it.
    fn lease_in(&self, epoch: Option<Epoch>) -> Option<(Lease, Instant)> {
        self.lease.clone().filter(|_| self.epoch == epoch)
    }
}

impl LocalWorker {
    pub(crate) fn new(context: Arc<ServerContext>, owner: Owner) -> Arc<Self> {
        let worker = Arc::new(Self {
            context,
            owner,
            held: Mutex::default(),
            renewing: tokio::sync::Mutex::new(()),
        });
        tokio::spawn(Arc::clone(&worker).keep_alive());
        worker
    }

    /// Begins a transaction and waits until that is logged.
    pub(crate) async fn begin(
        self: &Arc<Self>,
        client: &str,
        wire: BeginRequest,
    ) -> Result<Xid, Box<Refusal>> {
        let begin = |process, xid| {
            convert::begin_parts(xid, wire.name, wire.timeout_ms, wire.parent, process)
                .map(Command::Begin)
        };
        self.begin_by(client, wire.require_proof, begin).await
    }

    /// Generates an XID, builds a command that begins a transaction with it, and waits until that
    /// command is logged. Operators see `client` as the one who began it.
    pub(crate) async fn begin_by(
        self: &Arc<Self>,
        client: &str,
        require_proof: bool,
        command: impl FnOnce(ProcessId, Xid) -> Checked<Command>,
    ) -> Checked<Xid> {
        let job = |process, xid, to| Ok(Job::Command(command(process, xid)?, to));
        let (xid, answer) = self.submit(client, require_proof, job).await?;
        self.logged(xid, answer).await
    }

    /// Generates an XID, and queues the job that begins its transaction.
    pub(super) async fn submit(
        self: &Arc<Self>,
        client: &str,
        require_proof: bool,
        job: impl FnOnce(ProcessId, Xid, ReplyTo) -> Checked<Job>,
    ) -> Checked<(Xid, oneshot::Receiver<Answer>)> {
        let ((once, answer), mut is_renewed) = (oneshot::channel(), false);
        loop {
            {
                // Generate the XID and queue its begin under one lock, so that begins are logged in
                // XID order.
                let mut held = self.held.lock();
                if let Some(xid) = held.next_xid(self.context.leader_epoch())
                    && let Some(process) = self.owner.process(held.epoch)
                {
                    let jobs = [
                        job(process, xid, ReplyTo::Once(once))?,
                        Job::Deferred(Command::NameClient(xid, client.into()), ReplyTo::Nobody),
                    ];
                    let waiver = proofs::waiver(xid, require_proof);
                    self.context.queue.submit(jobs.into_iter().chain(waiver));
                    return Ok((xid, answer));
                }
            }
            if std::mem::replace(&mut is_renewed, true) {
                return Err(refusal::of_submit_error(&SubmitError::Overloaded).into());
            }
            self.renew().await?;
        }
    }

    /// Waits until a queued begin is logged.
    pub(super) async fn logged(&self, xid: Xid, answer: oneshot::Receiver<Answer>) -> Checked<Xid> {
        let answer = answer.await.unwrap_or_else(|_| Err(leadership_lost()));
        match answer {
            Ok(Reply::Ok) => {
                self.context.metrics.begun.increment(1);
                Ok(xid)
            }
            other => {
                let refusal = refusal::of_answer(other, Some(xid), None);
                self.context.metrics.refused(refusal.code());
                Err(Box::new(refusal))
            }
        }
    }

    /// Acquires or renews the lease.
    async fn renew(self: &Arc<Self>) -> Result<(), Box<Refusal>> {
        let _guard = self.renewing.lock().await;
        let asked = clock::now();
        let epoch = self.context.leader_epoch();
        let is_fresh = |since: Instant| asked.duration_since(since) < Duration::from_millis(50);
        if self
            .held
            .lock()
            .lease_in(epoch)
            .is_some_and(|(_, since)| is_fresh(since))
        {
            // A concurrent call has just renewed the lease.
            return Ok(());
        }
        let not_leader = || refusal::of_submit_error(&SubmitError::NotLeader);
        let command = Command::LeaseWorker(LeaseWorker {
            process: self.owner.process(epoch).ok_or_else(not_leader)?,
            name: format!("unary calls of {}", self.context.config.name),
            worker: None,
        });
        let take = |reply| match reply {
            Reply::Leased(lease) => Ok(lease),
            other => Err(other),
        };
        let lease = self
            .context
            .execute_with(command, (None, None), take)
            .await?;
        let mut held = self.held.lock();
        (held.lease, held.epoch) = (Some((lease, asked)), epoch.or(self.context.leader_epoch()));
        Ok(())
    }

    /// Renews the lease while this daemon leads, because its expiry would roll back the open
    /// transactions. Also ends the leases of worker ids that have no XIDs left.
    async fn keep_alive(self: Arc<Self>) {
        let mut epoch = self.context.leadership_changes();
        loop {
            let leads = self.context.leader_epoch();
            let is_ours = leads
                .and(self.owner.process(leads))
                .is_some_and(|process| self.context.state.read().has_lease(process));
            if leads.is_some() {
                let commands = match self.owner {
                    // Do this before the renewal below, so that the daemon gets a new worker id if
                    // its own has no XIDs left.
                    Owner::AllLeaders => self.context.state.read().set_spoilt_workers_aside(),
                    Owner::ThisLeader => {
                        let began = epoch.borrow().as_ref().map(|leadership| leadership.began);
                        let is_new = began.is_some_and(|at| clock::now() - at < LOST_BEGINS_KEPT);
                        let latest = if is_new { LOST_BEGIN_LEADERS } else { 0 };
                        self.context.state.read().renew_former_leaders(latest)
                    }
                };
                let job = |command| Job::Command(command, ReplyTo::Nobody);
                self.context.queue.submit(commands.into_iter().map(job));
            }
            if is_ours && let Err(refusal) = self.renew().await {
                tracing::debug!(reason = %refusal.message, "could not renew the lease for unary calls");
            }
            tokio::select! {
                () = self.context.end_sessions.cancelled() => return,
                () = tokio::time::sleep(RENEW_AFTER) => {}
                Ok(()) = epoch.changed() => {}
            }
        }
    }
}

/// Generates strictly increasing XIDs under a lease.
#[derive(Debug, Default)]
struct XidGenerator {
    last: u64,
}

impl XidGenerator {
    const WORKER_BITS: u32 = 13;
    const SEQUENCE_BITS: u32 = 9;

    /// Generates the next XID, or returns `None` if the lease's range of XIDs is used up.
    fn generate(&mut self, lease: &Lease, wall: WallTime) -> Option<Xid> {
        let shift = Self::WORKER_BITS + Self::SEQUENCE_BITS;
        // Treat an XID's timestamp and sequence bits, which are above the worker id, as one
        // counter.
        let from_time = wall.since_xid_epoch().max(lease.floor_ms) << Self::SEQUENCE_BITS;
        let begun = lease.begun_through.map_or(0, Xid::get);
        // Ignore the last XID if it had another worker id, whose range may have been far ahead.
        let last = Xid::new(self.last).filter(|last| last.worker() == lease.worker);
        let after = last.map_or(0, Xid::get).max(begun) >> Self::WORKER_BITS;
        let next = from_time.max(after + 1);
        if next >> Self::SEQUENCE_BITS >= lease.ceiling_ms {
            return None;
        }
        let bits = (next << Self::WORKER_BITS) | u64::from(lease.worker.0);
        debug_assert!(bits >> shift < lease.ceiling_ms);
        let xid = Xid::new(bits)?;
        self.last = bits;
        Some(xid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use accede_core::WorkerId;

    fn lease() -> Lease {
        Lease {
            worker: WorkerId(77),
            floor_ms: 1000,
            ceiling_ms: 1003,
            ttl_ms: LEASE_TTL_MS,
            begun_through: None,
        }
    }

    fn at(ms: u64) -> WallTime {
        WallTime(WallTime::XID_EPOCH.0 + ms)
    }

    #[test]
    fn xids_increase_within_the_lease_range_despite_clock_jumps() {
        let mut generator = XidGenerator::default();
        let mut last = 0;
        for wall in [at(0), at(1001), at(5), at(1001)] {
            let xid = generator.generate(&lease(), wall).expect("in range");
            assert!(xid.get() > last);
            assert_eq!(xid.worker(), WorkerId(77));
            assert!((1000..1003).contains(&xid.time_ms()));
            last = xid.get();
        }
        assert_eq!(generator.generate(&lease(), at(1003)), None);
    }

    #[test]
    fn xid_generation_stops_when_the_lease_range_is_exhausted() {
        let mut generator = XidGenerator::default();
        let made = std::iter::from_fn(|| generator.generate(&lease(), at(0))).count();
        assert_eq!(made, 3 << XidGenerator::SEQUENCE_BITS);
    }
}
