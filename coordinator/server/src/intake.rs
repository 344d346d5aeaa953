//! The queue in front of the driver: what the doors want to have logged.

mod size;

use std::collections::VecDeque;

use accede_core::{Command, State};
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

use self::size::size;
use crate::{
    clock,
    limits::{
        ANNOUNCED_WAIT, BATCH_BYTES, BATCH_COMMANDS, QUEUE_FOR_ALL, QUEUE_FOR_BRANCHES,
        QUEUE_FOR_NEW_WORK,
    },
    reply_to::ReplyTo,
    trouble::Trouble,
};

/// A question to the state, asked after everything that was queued before it is applied.
pub(crate) type Read = Box<dyn FnOnce(Result<&State, Trouble>) + Send>;

/// One thing for the driver.
pub(crate) enum Job {
    /// To be logged.
    Command(Command, ReplyTo),
    /// The same, but nobody waits for it: it shares the entry, and the forced write, of the next
    /// thing that somebody waits for, or goes after [`ANNOUNCED_WAIT`].
    Announced(Command, ReplyTo),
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
pub(crate) struct Intake {
    queue: Mutex<Queue>,
    filled: Notify,
    room: Notify,
}

struct Queue {
    jobs: VecDeque<Job>,
    /// When they are to be taken: at once if somebody waits for one of them.
    due: Due,
    /// Of late, finishes met commands that somebody waits for, so that it pays to wait for those.
    finishes_meet_others: bool,
    /// The last batch was finishes only and is being written.
    finishes_in_flight: bool,
    gate: Gate,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Due {
    /// There is nothing.
    Never,
    /// All of it was announced.
    At(Instant),
    Now,
}

impl Intake {
    pub(crate) fn new() -> Self {
        Self {
            queue: Mutex::new(Queue {
                jobs: VecDeque::new(),
                due: Due::Never,
                finishes_meet_others: false,
                finishes_in_flight: false,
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
            let before = queue.due;
            for job in jobs {
                match queue.refuses(&job) {
                    None => queue.push(job),
                    Some(trouble) => shed.push((job, trouble)),
                }
            }
            queue.due != before
        };
        if sooner {
            self.filled.notify_one();
        }
        for (job, trouble) in shed {
            job.refuse(trouble);
        }
    }

    /// Somebody began to wait: what was announced may be what for.
    pub(crate) fn hurry(&self) {
        let mut queue = self.queue.lock();
        if matches!(queue.due, Due::At(_)) {
            queue.due = Due::Now;
            drop(queue);
            self.filled.notify_one();
        }
    }

    /// Waits until the queue has room. Readers of sessions call it before they read on.
    pub(crate) async fn room(&self) {
        loop {
            let told = self.room.notified();
            if self.len() < QUEUE_FOR_ALL {
                return;
            }
            told.await;
        }
    }

    /// What was taken last has been written.
    pub(crate) fn written(&self) {
        self.queue.lock().finishes_in_flight = false;
    }

    /// Waits until there is something to take and it is time to.
    pub(crate) async fn filled(&self) {
        loop {
            let told = self.filled.notified();
            let due = self.queue.lock().due;
            match due {
                Due::Now => return,
                Due::At(at) if at <= clock::now() => {
                    self.queue.lock().finishes_meet_others = false;
                    return;
                }
                // Told or not, the queue says what is next.
                Due::At(at) => drop(timeout_at(at, told).await),
                Due::Never => told.await,
            }
        }
    }

    /// Takes what fits one entry.
    pub(crate) fn take(&self) -> Drained {
        let mut drained = Drained::default();
        let mut bytes = 0;
        let mut queue = self.queue.lock();
        while drained.commands.len() < BATCH_COMMANDS && bytes < BATCH_BYTES {
            match queue.jobs.pop_front() {
                Some(Job::Command(command, to) | Job::Announced(command, to)) => {
                    bytes += size(&command);
                    drained.commands.push(command);
                    drained.callers.push(to);
                }
                Some(Job::Read(read)) => drained.reads.push(read),
                None => break,
            }
        }
        queue.finishes_in_flight =
            drained.reads.is_empty() && drained.commands.iter().all(is_finish);
        queue.due = match queue.jobs.is_empty() {
            true => Due::Never,
            false => Due::Now,
        };
        let has_room = queue.jobs.len() < QUEUE_FOR_ALL;
        drop(queue);
        if has_room {
            self.room.notify_waiters();
        }
        drained
    }

    pub(crate) fn len(&self) -> usize {
        self.queue.lock().jobs.len()
    }

    /// From now on takes less. Never opens again.
    pub(crate) fn narrow(&self, to: Gate) {
        let mut queue = self.queue.lock();
        queue.gate = queue.gate.max(to);
        let left = if to == Gate::Shut {
            queue.due = Due::Never;
            std::mem::take(&mut queue.jobs)
        } else {
            VecDeque::new()
        };
        drop(queue);
        self.room.notify_waiters();
        for job in left {
            job.refuse(Trouble::ShuttingDown);
        }
    }

    pub(crate) fn gate(&self) -> Gate {
        self.queue.lock().gate
    }
}

impl Job {
    fn refuse(self, trouble: Trouble) {
        match self {
            Self::Command(_, to) | Self::Announced(_, to) => to.answer(Err(trouble)),
            Self::Read(read) => read(Err(trouble)),
        }
    }
}

impl Queue {
    fn push(&mut self, job: Job) {
        let may_wait = self.may_wait(&job) && self.jobs.len() + 1 < BATCH_COMMANDS;
        self.jobs.push_back(job);
        self.due = match self.due {
            Due::Never if may_wait => Due::At(clock::now() + ANNOUNCED_WAIT),
            Due::At(at) if may_wait => Due::At(at),
            _ => Due::Now,
        };
    }

    /// Whether a job is to wait for the company of one that somebody waits for. After a begin or a
    /// done branch that one always comes. After a finish it comes if there is a next transaction
    /// that does not itself wait for this finish: what came of late tells.
    fn may_wait(&mut self, job: &Job) -> bool {
        match job {
            Job::Announced(command, _) => !is_finish(command) || self.finishes_meet_others,
            Job::Command(..) | Job::Read(_) => {
                // It has to wait until they are written, and could have gone with them.
                self.finishes_meet_others |= self.finishes_in_flight;
                false
            }
        }
    }

    fn refuses(&self, job: &Job) -> Option<Trouble> {
        let limit = match job {
            Job::Command(command, _) | Job::Announced(command, _) => shed_from(command),
            Job::Read(_) => None,
        };
        if self.gate == Gate::Shut || (limit.is_some() && self.gate == Gate::Finishing) {
            return Some(Trouble::ShuttingDown);
        }
        (self.jobs.len() >= limit?).then_some(Trouble::Overloaded)
    }
}

fn is_finish(command: &Command) -> bool {
    matches!(command, Command::FinishBranch(_))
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
        | Command::CheckLocks(_)
        | Command::TakeLock(_)
        | Command::ClaimKey(_)
        | Command::TakeNumbers(_)
        | Command::StartSaga(_) => Some(QUEUE_FOR_BRANCHES),
        Command::TakeOffice(_)
        | Command::EndLease(_)
        | Command::BindResource(_)
        | Command::NameAction(_)
        | Command::ForgetResource(_)
        | Command::Subscribe(_)
        | Command::RemoveSubscription(_)
        | Command::SubscribeUrl(_)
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
        | Command::Repair(_) => None,
    }
}

#[cfg(test)]
mod tests;
