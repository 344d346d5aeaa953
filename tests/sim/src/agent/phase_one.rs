//! Models phase one: local locks and changes, registration, the local commit, and the report of its
//! outcome to the coordinator.

use accede_core::{
    Blocked, BranchDone, BranchId, CheckLocks, Command, DoomBranch, Mode, Payload, RegisterBranch,
    Rejection, Reply, RequestId, WithdrawBranch, Xid, alone,
};

use super::{
    Agent, AgentEvent,
    job::{Job, Phase},
    number,
};
use crate::{
    database::{LocalId, NotCommitted},
    environment::Env,
    message::{Message, Peer, Request},
    oracle::Observation,
    work::{Work, WorkError},
};

/// How long a branch waits for the coordinator's response, in addition to its lock wait limit.
const ANSWER_MARGIN_MS: u64 = 1_500;
/// Milliseconds after which an unanswered request is sent again.
const ASK_AGAIN_MS: u64 = 900;
/// How long a branch waits for a local lock before it tells the coordinator that it is blocked.
const BLOCKED_MS: u64 = 100;
/// The maximum number of attempts at a branch whose request the coordinator refuses for a transient
/// reason.
const LOCAL_ATTEMPTS: u32 = 3;

impl Agent {
    /// Starts phase one of the branch that a client has requested.
    pub(super) fn begin(&mut self, env: &mut Env, client: (Peer, u64), xid: Xid, work: Work) {
        let number = self.next_number();
        let phase = Phase::Pausing;
        let job = Job {
            client,
            xid,
            work,
            attempts: 0,
            local: 0,
            done: 0,
            granted: None,
            phase,
        };
        self.jobs.insert(number, job);
        if !self.run_held(env, number) {
            self.open(env, number);
        }
    }

    /// Starts an attempt at a branch's work. Most branches take their local locks first, but some
    /// first register with the coordinator.
    pub(super) fn open(&mut self, env: &mut Env, number: u64) {
        let Some(job) = self
            .jobs
            .get_mut(&number)
            .filter(|job| job.phase == Phase::Pausing)
        else {
            return;
        };
        job.attempts += 1;
        if job.work.registers_first || job.work.promises.is_some() {
            return self.ask(env, number);
        }
        self.open_local(env, number);
    }

    /// Opens a local transaction for a branch's work.
    fn open_local(&mut self, env: &mut Env, number: u64) {
        let owner = (self.number, self.incarnation, number);
        let me = self.me();
        let Some(job) = self.jobs.get_mut(&number) else {
            return;
        };
        let now = env.now;
        let database = &mut env.databases[job.work.database];
        if !database.up {
            return self.end(env, number, Err(WorkError::DatabaseDown));
        }
        job.local = database.begin(owner, now);
        job.done = 0;
        job.phase = Phase::Locking;
        let resource = database.resource.clone();
        let (xid, rows) = (job.xid, &job.work.rows);
        env.note(me.address, Some(xid), || {
            let what = if job.work.only_reads {
                "reads under lock"
            } else {
                "changes"
            };
            format!("{what} rows {rows:?} of {resource}")
        });
        let ms = env.random.between(800, 3_000);
        env.agent_later(ms, me, AgentEvent::LocalLockTimeout(number));
        let local = job.local;
        env.agent_later(BLOCKED_MS, me, AgentEvent::Blocked(number, local));
        self.acquire_locks(env, number);
    }

    /// Acquires the remaining local locks, and then requests the row locks from the coordinator.
    pub(super) fn acquire_locks(&mut self, env: &mut Env, number: u64) {
        let Some(job) = self
            .jobs
            .get_mut(&number)
            .filter(|job| job.phase == Phase::Locking)
        else {
            return;
        };
        let database = &mut env.databases[job.work.database];
        while let Some((row, change)) = job.work.rows.get(job.done).copied() {
            if !database.lock(job.local, row) {
                return;
            }
            if !job.work.only_reads && !database.change(job.local, row, change) {
                return self.end(env, number, Err(WorkError::WrongRow));
            }
            job.done += 1;
        }
        if !job.work.only_reads && database.row_locks(job.local).is_empty() {
            // The branch neither changed nor read a row, so it needs no registration or commit.
            return self.end(env, number, Ok(()));
        }
        match job.granted.take() {
            Some((request, branch, give_up_at)) => {
                self.send_commit(env, number, (request, branch, give_up_at));
            }
            None => self.ask(env, number),
        }
    }

    /// Asks the coordinator for the row locks.
    fn ask(&mut self, env: &mut Env, number: u64) {
        let sequence = self.next_number();
        let request = RequestId {
            process: self.process,
            sequence,
        };
        let Some(job) = self.jobs.get_mut(&number) else {
            return;
        };
        job.phase = Phase::Asking {
            request,
            since: env.now,
        };
        let timeout = u64::from(job.work.wait_limit_ms) + ANSWER_MARGIN_MS;
        env.agent_later(
            timeout,
            self.me(),
            AgentEvent::RequestTimeout(number, request),
        );
        self.request(env, number, request);
    }

    /// Sends a branch's request to the coordinator, and resends it until it is answered or times
    /// out.
    pub(super) fn request(&mut self, env: &mut Env, number: u64, request: RequestId) {
        let me = self.me();
        let job = self
            .jobs
            .get(&number)
            .filter(|job| job.asking() == Some(request));
        let Some(
            job @ Job {
                xid, work, local, ..
            },
        ) = job
        else {
            return;
        };
        if self.connected {
            let database = &env.databases[work.database];
            let resource = database.resource.clone();
            let wait_limit_ms = work.wait_limit_ms;
            let command = if let Some(hold) = self.hold_command(env, job, request) {
                hold
            } else if let Some(mode) = work.promises {
                let (resource, payload) = match mode {
                    // In this model, an XA branch registers on the database itself and needs no
                    // payload.
                    Mode::Xa => (resource, Payload::default()),
                    _ => (database.action.clone(), Payload::from(&b"5"[..])),
                };
                Command::RegisterBranch(RegisterBranch {
                    xid: *xid,
                    request,
                    agent: self.process,
                    resource,
                    mode,
                    locks: Vec::new(),
                    payload,
                    wait_limit_ms,
                    holds_local_locks: false,
                    // Every fifth request simulates an agent with no capacity to keep the XA branch
                    // open.
                    can_keep_open: mode == Mode::Xa && !request.sequence.is_multiple_of(5),
                })
            } else if work.only_reads {
                Command::CheckLocks(CheckLocks {
                    xid: *xid,
                    request,
                    resource,
                    locks: work.keys(),
                    shared: false,
                    wait_limit_ms,
                    holds_local_locks: true,
                })
            } else {
                let locks = if work.registers_first {
                    work.row_locks()
                } else {
                    database.row_locks(*local)
                };
                Command::RegisterBranch(RegisterBranch {
                    xid: *xid,
                    request,
                    agent: self.process,
                    resource,
                    mode: Mode::At,
                    locks,
                    payload: Payload::default(),
                    wait_limit_ms,
                    holds_local_locks: !work.registers_first,
                    can_keep_open: false,
                })
            };
            env.ask(me, request.sequence, Request::Command(command));
        }
        env.agent_later(ASK_AGAIN_MS, me, AgentEvent::Request(number, request));
    }

    fn job_that_asked(&self, tag: u64) -> Option<u64> {
        let asked = |job: &Job| job.asking().is_some_and(|request| request.sequence == tag);
        self.jobs
            .iter()
            .find(|(_, job)| asked(job))
            .map(|(number, _)| *number)
    }

    pub(super) fn overloaded(&mut self, env: &mut Env, tag: u64) {
        if let Some(number) = self.job_that_asked(tag) {
            self.refused(env, number, true);
        }
    }

    pub(super) fn request_answered(&mut self, env: &mut Env, tag: u64, reply: Reply) {
        let Some(number) = self.job_that_asked(tag) else {
            return;
        };
        match reply {
            Reply::Registered {
                branch,
                give_up_ms,
                keep_open,
            } => self.registered(env, number, (branch, give_up_ms, keep_open)),
            Reply::Held {
                branch, give_up_ms, ..
            } => self.held_here(env, number, branch, give_up_ms),
            Reply::HeldElsewhere(holder) => self.relay(env, number, &holder),
            Reply::LocksFree => self.locks_free(env, number),
            Reply::Refused(rejection) => {
                let transient = matches!(
                    rejection,
                    Rejection::HolderRollingBack { .. }
                        | Rejection::HolderBlocked { .. }
                        | Rejection::Deadlock { .. }
                        | Rejection::TooManyWaiting { .. }
                );
                self.refused(env, number, transient);
            }
            _ => {}
        }
    }

    fn registered(
        &mut self,
        env: &mut Env,
        number: u64,
        (branch, give_up_ms, keep_open): (BranchId, u32, bool),
    ) {
        let Some(job) = self.jobs.get_mut(&number) else {
            return;
        };
        let Phase::Asking { request, since } = job.phase else {
            return;
        };
        let give_up_at = since + u64::from(give_up_ms);
        if job.work.registers_first {
            job.granted = Some((request, branch, give_up_at));
            return self.open_local(env, number);
        }
        if keep_open {
            return self.keep_open(env, number, (request, branch, give_up_at));
        }
        if job.work.promises.is_some() {
            return self.send_commit(env, number, (request, branch, give_up_at));
        }
        // The branch now holds both local and row locks, so report its reads to the invariants.
        let (xid, local) = (job.xid, job.local);
        let database = &env.databases[job.work.database];
        let (rows, database) = (database.read(local), database.resource.clone());
        env.observe(&Observation::Read {
            database: &database,
            xid,
            rows: &rows,
        });
        self.send_commit(env, number, (request, branch, give_up_at));
    }

    /// Sends a branch's local COMMIT to the database.
    fn send_commit(
        &mut self,
        env: &mut Env,
        number: u64,
        (request, branch, give_up_at): (RequestId, BranchId, u64),
    ) {
        let me = self.me();
        let Some(job) = self.jobs.get_mut(&number) else {
            return;
        };
        job.phase = Phase::Committing {
            request,
            branch,
            give_up_at,
        };
        let mut ms = job.work.pause_ms + env.random.between(1, 3);
        if env.injects_fault(env.rates.slow_agent) {
            ms += env.random.between(100, 25_000);
        }
        env.agent_later(ms, me, AgentEvent::CommitArrives(number));
    }

    /// Completes a SELECT … FOR UPDATE once the coordinator reports that its rows are free. The
    /// read counts as happening now, since its local locks have kept the rows unchanged.
    fn locks_free(&mut self, env: &mut Env, number: u64) {
        let Some(job) = self.jobs.get(&number) else {
            return;
        };
        let xid = job.xid;
        let rows: Vec<usize> = job.work.rows.iter().map(|(row, _)| *row).collect();
        let database = env.databases[job.work.database].resource.clone();
        env.observe(&Observation::Read {
            database: &database,
            xid,
            rows: &rows,
        });
        self.end(env, number, Ok(()));
    }

    /// Handles a request that the coordinator refused, and that therefore had no effect. Retries
    /// the branch's work if the reason is transient.
    fn refused(&mut self, env: &mut Env, number: u64, transient: bool) {
        let me = self.me();
        let Some(job) = self.jobs.get_mut(&number) else {
            return;
        };
        if !transient || job.attempts >= LOCAL_ATTEMPTS {
            return self.end(env, number, Err(WorkError::Refused));
        }
        let granted = env.databases[job.work.database].end(job.local);
        job.phase = Phase::Pausing;
        env.wake(granted);
        let ms = env.random.between(10, 300);
        env.agent_later(ms, me, AgentEvent::Retry(number));
    }

    /// Rolls back the local transaction and withdraws the request, which was not answered in time.
    pub(super) fn request_timed_out(&mut self, env: &mut Env, number: u64, request: RequestId) {
        let job = self
            .jobs
            .get(&number)
            .filter(|job| job.asking() == Some(request));
        let Some(xid) = job.map(|job| job.xid) else {
            return;
        };
        self.end(env, number, Err(WorkError::NoAnswer));
        self.deliver(
            env,
            Command::WithdrawBranch(WithdrawBranch { xid, request }),
        );
    }

    pub(super) fn local_lock_timeout(&mut self, env: &mut Env, number: u64) {
        let waits = self
            .jobs
            .get(&number)
            .is_some_and(|job| job.phase == Phase::Locking);
        if waits {
            self.end(env, number, Err(WorkError::LocalLockTimeout));
        }
    }

    /// Periodically tells the coordinator that a branch is blocked on a local lock, because the
    /// lock's holder may be waiting in the coordinator for this branch's transaction.
    pub(super) fn blocked(&mut self, env: &mut Env, number: u64, local: LocalId) {
        let waits = |job: &&Job| job.phase == Phase::Locking && job.local == local;
        let Some(xid) = self.jobs.get(&number).filter(waits).map(|job| job.xid) else {
            return;
        };
        let me = self.me();
        if self.connected {
            let tag = self.next_number();
            let blocked = Command::Blocked(Blocked { xid });
            env.ask(me, tag, Request::Command(blocked));
        }
        env.agent_later(BLOCKED_MS, me, AgentEvent::Blocked(number, local));
    }

    /// Applies a branch's COMMIT in the database. The undo record and the rows commit together.
    pub(super) fn commit_arrives(&mut self, env: &mut Env, job_number: u64) {
        let me = self.me();
        let Some(job) = self.jobs.get(&job_number) else {
            return;
        };
        let Phase::Committing {
            branch, give_up_at, ..
        } = job.phase
        else {
            return;
        };
        let (xid, local) = (job.xid, job.local);
        let now = env.now;
        let database = &mut env.databases[job.work.database];
        if !database.up {
            if job.work.promises.is_some() {
                // The database was down before this 3PC, TCC or XA branch connected to it, so the
                // branch has definitely failed.
                let answer = Some(Err(NotCommitted::GaveUp));
                env.agent_later(1, me, AgentEvent::CommitAnswered(job_number, answer));
            }
            return;
        }
        let resource = database.resource.clone();
        let read = database.read(local);
        let promises = job.work.promises;
        let (result, granted) = match promises {
            Some(mode) => {
                let promised = database.promise((xid, branch), mode, give_up_at, now);
                (promised.map(|()| Vec::new()), Vec::new())
            }
            None => database.commit(local, (xid, branch), give_up_at, now),
        };
        env.wake(granted);
        if promises.is_some() && result.is_ok() {
            self.report_phase(
                env,
                (xid, branch),
                (alone::Phase::Working, alone::Phase::Prepared),
                false,
            );
        } else if let Ok(images) = &result {
            env.note(me.address, Some(xid), || {
                format!("commits branch {} in {resource} locally", number(branch))
            });
            env.observe(&Observation::LocalCommit {
                database: &resource,
                xid,
                branch,
                images,
                read: &read,
            });
        }
        let answer = result.map(drop);
        let lost = env.injects_fault(env.rates.lost_commit_answer);
        let answer = (!lost).then_some(answer);
        let ms = env.random.between(1, 2);
        env.agent_later(ms, me, AgentEvent::CommitAnswered(job_number, answer));
    }

    pub(super) fn commit_answered(
        &mut self,
        env: &mut Env,
        job_number: u64,
        answer: Option<Result<(), NotCommitted>>,
    ) {
        let Some(job) = self.jobs.get(&job_number) else {
            return;
        };
        let Phase::Committing {
            request, branch, ..
        } = job.phase
        else {
            return;
        };
        let xid = job.xid;
        match answer {
            Some(Ok(())) => {
                self.deliver(env, Command::BranchDone(BranchDone { xid, branch }));
                self.end(env, job_number, Ok(()));
            }
            Some(Err(_)) => {
                self.deliver(
                    env,
                    Command::WithdrawBranch(WithdrawBranch { xid, request }),
                );
                self.end(env, job_number, Err(WorkError::TooLate));
            }
            None => self.doom(env, job_number, xid, branch),
        }
    }

    fn doom(&mut self, env: &mut Env, job: u64, xid: Xid, branch: BranchId) {
        env.note(self.me().address, Some(xid), || {
            format!(
                "does not know whether branch {} committed locally",
                number(branch)
            )
        });
        let detail = "the response to COMMIT was lost".to_owned();
        self.deliver(
            env,
            Command::DoomBranch(DoomBranch {
                xid,
                branch,
                detail,
            }),
        );
        self.end(env, job, Err(WorkError::Unknown));
    }

    /// Handles the loss of a branch's database connection during phase one.
    pub(super) fn database_connection_lost(&mut self, env: &mut Env, number: u64) {
        let Some(job) = self.jobs.get(&number) else {
            return;
        };
        match job.phase {
            Phase::Pausing => {}
            Phase::Locking => self.end(env, number, Err(WorkError::DatabaseDown)),
            // The coordinator may still grant the request, so withdraw it.
            Phase::Asking { request, .. } => self.request_timed_out(env, number, request),
            Phase::Committing { branch, .. } => {
                let xid = job.xid;
                self.doom(env, number, xid, branch);
            }
        }
    }

    /// Ends a branch's local transaction and sends the result to the client that requested the
    /// work.
    pub(super) fn end(&mut self, env: &mut Env, number: u64, result: Result<(), WorkError>) {
        let me = self.me();
        let Some(job) = self.jobs.remove(&number) else {
            return;
        };
        let granted = env.databases[job.work.database].end(job.local);
        env.wake(granted);
        if let Some((request, ..)) = job.granted {
            // The branch registered but committed nothing, so withdraw its registration.
            let xid = job.xid;
            self.deliver(
                env,
                Command::WithdrawBranch(WithdrawBranch { xid, request }),
            );
        }
        if let Err(error) = result {
            env.note(me.address, Some(job.xid), || {
                format!("abandons a branch: {error:?}")
            });
        }
        let (client, tag) = job.client;
        let message = Message::Worked { tag, result };
        env.send(
            me.address,
            client.address,
            Some(client.incarnation),
            message,
        );
    }
}
