//! The queue in which request handlers submit commands to the driver, the task that writes them to
//! the log.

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

/// A read of the state, which runs once everything queued before it has been applied.
pub(crate) type Read = Box<dyn FnOnce(Result<&State, SubmitError>) + Send>;

/// A command or a read that waits in the queue for the task that writes to the log.
pub(crate) enum Job {
    /// A command to log immediately.
    Command(Command, ReplyTo),
    /// A command that no caller waits for. It shares the log entry and the fsync of the next
    /// command that a caller does wait for, if that arrives soon.
    Deferred(Command, ReplyTo),
    /// A commit or registration that has overtaken the branch-done report or the begin that it
    /// depends on. That one comes on another stream, so the command waits briefly to share a log
    /// entry with it. A held branch's success waits likewise, for the other votes or the next request.
    Ahead(Command, ReplyTo),
    /// A read, which is answered from the state.
    Read(Read),
}

/// A batch taken from the queue.
#[derive(Default)]
pub(crate) struct Drained {
    pub(crate) commands: Vec<Command>,
    /// One caller for each command.
    pub(crate) callers: Vec<ReplyTo>,
    pub(crate) reads: Vec<Read>,
}

/// Which commands the queue accepts, which narrows during a shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Gate {
    /// The queue accepts all commands.
    Open,
    /// The queue accepts only commands that finish transactions.
    Finishing,
    /// The queue accepts no commands.
    Shut,
}

/// The bounded command queue. As it fills, it refuses begins first and then registrations. The
/// remaining capacity is for commands that finish transactions, and a full queue stops sessions
/// from reading.
pub(crate) struct CommandQueue {
    queue: Mutex<Queue>,
    filled: Notify,
    room: Notify,
}

struct Queue {
    jobs: VecDeque<Job>,
    schedule: Schedule,
    gate: Gate,
    is_rewound: bool,
}

impl CommandQueue {
    pub(crate) fn new() -> Self {
        Self {
            queue: Mutex::new(Queue {
                jobs: VecDeque::new(),
                schedule: Schedule::new(),
                gate: Gate::Open,
                is_rewound: false,
            }),
            filled: Notify::new(),
            room: Notify::new(),
        }
    }

    /// Queues jobs in order. Jobs that the queue does not accept, because of overload or a
    /// shutdown, are refused immediately.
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

    /// Makes the commands that are waiting to share an fsync due now, because a request has started
    /// waiting and may depend on one of them.
    pub(crate) fn expedite(&self) {
        if self.queue.lock().schedule.expedite() {
            self.filled.notify_one();
        }
    }

    /// Waits until the queue has capacity. Sessions call this before they read more requests.
    pub(crate) async fn wait_for_capacity(&self) {
        loop {
            let notified = self.room.notified();
            if self.len() < QUEUE_FOR_ALL {
                return;
            }
            notified.await;
        }
    }

    /// Records how long an entry took from its proposal until it was applied.
    pub(crate) fn written_in(&self, time: Duration) {
        self.queue.lock().schedule.written_in(time);
    }

    /// Records that no proposed log entry is outstanding. This wakes no task, because the caller
    /// calls [`Self::filled`] next.
    pub(crate) fn log_is_idle(&self) {
        self.queue.lock().schedule.log_is_idle();
    }

    /// Waits until the queue has jobs that should be written to the log now.
    pub(crate) async fn filled(&self) {
        loop {
            let notified = self.filled.notified();
            let due = self.queue.lock().schedule.due();
            match due {
                Due::Now => return,
                Due::At(at) if at <= clock::now() => return,
                // Sleep until the queued jobs are due or a new job arrives. The loop then checks
                // again.
                Due::At(at) => drop(timeout_at(at, notified).await),
                Due::Never | Due::WhenIdle => notified.await,
            }
        }
    }

    /// Takes the jobs for one entry of at most `commands` commands, into the caller's empty
    /// vectors.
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

    /// Restricts which commands are accepted. A restriction is never lifted.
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

    /// While the log is rewound, commands are refused. They could get the XIDs, numbers and tokens
    /// of the lost entries, or contradict their decisions.
    pub(crate) fn set_rewound(&self, is_rewound: bool) {
        self.queue.lock().is_rewound = is_rewound;
    }

    pub(crate) fn is_rewound(&self) -> bool {
        self.queue.lock().is_rewound
    }

    pub(crate) fn gate(&self) -> Gate {
        self.queue.lock().gate
    }
}

impl Job {
    /// Whether the job only reads, or lets an agent attach and report.
    fn only_informs(&self) -> bool {
        matches!(
            self,
            Self::Read(_)
                | Self::Command(
                    Command::BindResource(_)
                        | Command::NameAction(_)
                        | Command::Subscribe(_)
                        | Command::PlaceDatabase(..)
                        | Command::NoteRewind(_),
                    _
                )
        )
    }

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
        if self.is_rewound && !job.only_informs() {
            return Some(SubmitError::Rewound);
        }
        (self.jobs.len() >= limit?).then_some(SubmitError::Overloaded)
    }
}

/// Returns the queue length at which this command is refused as overload, or `None` if it never is.
/// A lease renewal is never refused, because the worker's transactions would roll back.
fn shed_from(command: &Command) -> Option<usize> {
    match command {
        Command::BeginKeyed(_)
        | Command::Begin(_)
        | Command::BeginUnderLock(_)
        | Command::NameClient(..)
        | Command::PrepareMessage(_)
        | Command::Publish(_) => Some(QUEUE_FOR_NEW_WORK),
        Command::LeaseWorker(lease) => lease.worker.is_none().then_some(QUEUE_FOR_NEW_WORK),
        Command::AddBranch(_)
        | Command::AddAction(_)
        | Command::RegisterBranch(_)
        | Command::RegisterOwned(_)
        | Command::HoldBranch(_)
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
        | Command::PlaceDatabase(..)
        | Command::NoteRewind(_)
        | Command::SetProofKey(_)
        | Command::WaiveProof(_)
        | Command::DropMessage(_)
        | Command::Trace(_)
        | Command::AmendBranch(_)
        | Command::BranchDone(_)
        | Command::EndAction(_)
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
