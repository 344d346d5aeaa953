//! The queue of commands that request handlers submit to the driver.

mod due;
mod size;

use std::{collections::VecDeque, time::Duration};

use accede_core::{Command, State};
use parking_lot::Mutex;
use tokio::{sync::Notify, time::timeout_at};

use self::{
    due::{Due, Schedule},
    size::size,
};
use crate::{
    clock,
    limits::{BATCH_BYTES, QUEUE_FOR_ALL, QUEUE_FOR_BRANCHES, QUEUE_FOR_NEW_WORK},
    pipeline::reply_to::ReplyTo,
    wire::submit_error::SubmitError,
};

/// A question to the state, asked after everything that was queued before it is applied.
pub(crate) type Read = Box<dyn FnOnce(Result<&State, SubmitError>) + Send>;

/// One thing for the driver.
pub(crate) enum Job {
    /// To be logged.
    Command(Command, ReplyTo),
    /// The same, but nobody waits for it: it shares the entry, and the fsync, of the next
    /// thing that somebody waits for, if that comes soon.
    Deferred(Command, ReplyTo),
    /// Somebody waits for it, but it has no answer before a begin or a done branch of its
    /// transaction is logged. That is announced on another stream, and may arrive a moment later.
    Ahead(Command, ReplyTo),
    /// To be answered from the state.
    Read(Read),
}

/// One drain of the queue.
#[derive(Default)]
pub(crate) struct Drained {
    pub(crate) commands: Vec<Command>,
    /// One for each command.
    pub(crate) callers: Vec<ReplyTo>,
    pub(crate) reads: Vec<Read>,
}

/// How far a shutdown has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Gate {
    /// Everything is taken.
    Open,
    /// Only what finishes transactions.
    Finishing,
    /// Nothing.
    Shut,
}

/// The queue. Bounded: begins are refused first, then registrations; the rest of the room is for
/// what finishes transactions, and a full queue holds the sessions' readers back.
pub(crate) struct CommandQueue {
    queue: Mutex<Queue>,
    filled: Notify,
    room: Notify,
}

struct Queue {
    jobs: VecDeque<Job>,
    schedule: Schedule,
    gate: Gate,
}

impl CommandQueue {
    pub(crate) fn new() -> Self {
        Self {
            queue: Mutex::new(Queue {
                jobs: VecDeque::new(),
                schedule: Schedule::new(),
                gate: Gate::Open,
            }),
            filled: Notify::new(),
            room: Notify::new(),
        }
    }

    /// Queues jobs in order. Those that are shed are answered at once.
    pub(crate) fn submit(&self, jobs: impl IntoIterator<Item = Job>) {
        let mut shed = Vec::new();
        let sooner = {
            let mut queue = self.queue.lock();
            let before = queue.schedule.due();
            for job in jobs {
                match queue.refuses(&job) {
                    None => queue.push(job),
                    Some(error) => shed.push((job, error)),
                }
            }
            queue.schedule.due() != before
        };
        if sooner {
            self.filled.notify_one();
        }
        for (job, error) in shed {
            job.refuse(error);
        }
    }

    /// Somebody began to wait: what was announced may be what for.
    pub(crate) fn expedite(&self) {
        if self.queue.lock().schedule.expedite() {
            self.filled.notify_one();
        }
    }

    /// Waits until the queue has room. Readers of sessions call it before they read on.
    pub(crate) async fn wait_for_capacity(&self) {
        loop {
            let notified = self.room.notified();
            if self.len() < QUEUE_FOR_ALL {
                return;
            }
            notified.await;
        }
    }

    /// An entry took so long from its proposal until it was applied.
    pub(crate) fn written_in(&self, time: Duration) {
        self.queue.lock().schedule.written_in(time);
    }

    /// All that was taken has come to an end. For the driver, which calls [`Self::filled`] next.
    pub(crate) fn log_is_idle(&self) {
        self.queue.lock().schedule.log_is_idle();
    }

    /// Waits until there is something to take and it is time to.
    pub(crate) async fn filled(&self) {
        loop {
            let notified = self.filled.notified();
            let due = self.queue.lock().schedule.due();
            match due {
                Due::Now => return,
                Due::At(at) if at <= clock::now() => return,
                // Told or not, the queue says what is next.
                Due::At(at) => drop(timeout_at(at, notified).await),
                Due::Never | Due::WhenIdle => notified.await,
            }
        }
    }

    /// Takes what fits one entry of at most so many commands, into the empty lists that the caller
    /// brings.
    pub(crate) fn take(&self, commands: usize, mut drained: Drained) -> Drained {
        let mut bytes = 0;
        let mut queue = self.queue.lock();
        while drained.commands.len() < commands && bytes < BATCH_BYTES {
            match queue.jobs.pop_front() {
                Some(
                    Job::Command(command, to)
                    | Job::Deferred(command, to)
                    | Job::Ahead(command, to),
                ) => {
                    bytes += size(&command);
                    drained.commands.push(command);
                    drained.callers.push(to);
                }
                Some(Job::Read(read)) => drained.reads.push(read),
                None => break,
            }
        }
        let left = queue.jobs.len();
        queue.schedule.taken(left);
        drop(queue);
        if left < QUEUE_FOR_ALL {
            self.room.notify_waiters();
        }
        drained
    }

    pub(crate) fn len(&self) -> usize {
        self.queue.lock().jobs.len()
    }

    /// From now on takes less. Never opens again.
    pub(crate) fn restrict(&self, to: Gate) {
        let mut queue = self.queue.lock();
        queue.gate = queue.gate.max(to);
        let left = if to == Gate::Shut {
            queue.schedule.taken(0);
            std::mem::take(&mut queue.jobs)
        } else {
            VecDeque::new()
        };
        drop(queue);
        self.room.notify_waiters();
        for job in left {
            job.refuse(SubmitError::ShuttingDown);
        }
    }

    pub(crate) fn gate(&self) -> Gate {
        self.queue.lock().gate
    }
}

impl Job {
    fn refuse(self, error: SubmitError) {
        match self {
            Self::Command(_, to) | Self::Deferred(_, to) | Self::Ahead(_, to) => {
                to.answer(Err(error))
            }
            Self::Read(read) => read(Err(error)),
        }
    }
}

impl Queue {
    fn push(&mut self, job: Job) {
        self.schedule.add(&job, &self.jobs);
        self.jobs.push_back(job);
    }

    fn refuses(&self, job: &Job) -> Option<SubmitError> {
        let limit = match job {
            Job::Command(command, _) | Job::Deferred(command, _) | Job::Ahead(command, _) => {
                shed_from(command)
            }
            Job::Read(_) => None,
        };
        if self.gate == Gate::Shut || (limit.is_some() && self.gate == Gate::Finishing) {
            return Some(SubmitError::ShuttingDown);
        }
        (self.jobs.len() >= limit?).then_some(SubmitError::Overloaded)
    }
}

/// The length of the queue from which a command is shed. A renewed lease never is: its transactions
/// would roll back.
fn shed_from(command: &Command) -> Option<usize> {
    match command {
        Command::BeginKeyed(_)
        | Command::Begin(_)
        | Command::BeginUnderLock(_)
        | Command::PrepareMessage(_)
        | Command::Publish(_) => Some(QUEUE_FOR_NEW_WORK),
        Command::LeaseWorker(lease) => lease.worker.is_none().then_some(QUEUE_FOR_NEW_WORK),
        Command::AddBranch(_)
        | Command::RegisterBranch(_)
        | Command::RegisterOwned(_)
        | Command::CheckLocks(_)
        | Command::TakeLock(_)
        | Command::ClaimKey(_)
        | Command::TakeNumbers(_)
        | Command::StartSaga(_) => Some(QUEUE_FOR_BRANCHES),
        Command::TakeOffice(_)
        | Command::RaiseLevel(_)
        | Command::AmendKeyed(_)
        | Command::EndLease(_)
        | Command::BindResource(_)
        | Command::NameAction(_)
        | Command::ForgetResource(_)
        | Command::Subscribe(_)
        | Command::RemoveSubscription(_)
        | Command::SubscribeUrl(_)
        | Command::ConfigureSubscription(_)
        | Command::ExpectRelay(_)
        | Command::DropMessage(_)
        | Command::Trace(_)
        | Command::AmendBranch(_)
        | Command::BranchDone(_)
        | Command::WithdrawBranch(_)
        | Command::DoomBranch(_)
        | Command::Blocked(_)
        | Command::Commit(_)
        | Command::CommitWithResult(_)
        | Command::RenewLock(_)
        | Command::LeaseForIds(_)
        | Command::RollBack(_)
        | Command::FinishBranch(_)
        | Command::Expire
        | Command::LimitBranches(_)
        | Command::StopKeyed(_)
        | Command::Repair(_) => None,
    }
}

#[cfg(test)]
mod tests;
