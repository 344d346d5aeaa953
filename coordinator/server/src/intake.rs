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
    limits::{ANNOUNCED_WAIT, BATCH_BYTES, BATCH_COMMANDS, QUEUE_FOR_ALL, QUEUE_FOR_NEW_WORK},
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

/// The queue. Bounded: begins and registrations are refused first, the rest of the room is for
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
        let new = match job {
            Job::Command(command, _) | Job::Announced(command, _) => is_new_work(command),
            Job::Read(_) => false,
        };
        if self.gate == Gate::Shut || (new && self.gate == Gate::Finishing) {
            return Some(Trouble::ShuttingDown);
        }
        (new && self.jobs.len() >= QUEUE_FOR_NEW_WORK).then_some(Trouble::Overloaded)
    }
}

fn is_finish(command: &Command) -> bool {
    matches!(command, Command::FinishBranch(_))
}

/// What may be shed. A renewed lease may not: its transactions would roll back.
fn is_new_work(command: &Command) -> bool {
    match command {
        Command::Begin(_)
        | Command::RegisterBranch(_)
        | Command::CheckLocks(_)
        | Command::StartSaga(_)
        | Command::PrepareMessage(_)
        | Command::Publish(_) => true,
        Command::LeaseWorker(lease) => lease.worker.is_none(),
        Command::TakeOffice(_)
        | Command::EndLease(_)
        | Command::BindResource(_)
        | Command::NameAction(_)
        | Command::ForgetResource(_)
        | Command::Subscribe(_)
        | Command::RemoveSubscription(_)
        | Command::SubscribeUrl(_)
        | Command::DropMessage(_)
        | Command::BranchDone(_)
        | Command::WithdrawBranch(_)
        | Command::DoomBranch(_)
        | Command::Blocked(_)
        | Command::Commit(_)
        | Command::RollBack(_)
        | Command::FinishBranch(_)
        | Command::Expire
        | Command::Repair(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use accede_core::{Commit, RollBack, Xid};
    use tokio::sync::oneshot;

    fn xid() -> Xid {
        Xid::new(1 << 22).expect("an id")
    }

    fn begin() -> Command {
        Command::Begin(accede_core::Begin {
            process: accede_core::ProcessId(1),
            xid: xid(),
            name: "".into(),
            timeout_ms: 1,
            parent: None,
        })
    }

    fn commit() -> Command {
        Command::Commit(Commit { xid: xid() })
    }

    fn fill(intake: &Intake, count: usize) {
        intake.submit((0..count).map(|_| Job::Command(commit(), ReplyTo::Nobody)));
    }

    async fn answer(intake: &Intake, command: Command) -> Option<Trouble> {
        let (once, answer) = oneshot::channel();
        intake.submit([Job::Command(command, ReplyTo::Once(once))]);
        tokio::select! {
            biased;
            answer = answer => answer.expect("answered").err(),
            () = std::future::ready(()) => None,
        }
    }

    #[tokio::test]
    async fn new_work_is_shed_first_and_decisions_never() {
        let intake = Intake::new();
        fill(&intake, QUEUE_FOR_NEW_WORK - 1);
        assert_eq!(answer(&intake, begin()).await, None);
        assert_eq!(answer(&intake, begin()).await, Some(Trouble::Overloaded));
        assert_eq!(answer(&intake, commit()).await, None);
        assert_eq!(intake.len(), QUEUE_FOR_NEW_WORK + 1);
    }

    #[tokio::test]
    async fn a_full_queue_holds_readers_back_until_something_is_taken() {
        let intake = Intake::new();
        fill(&intake, QUEUE_FOR_ALL);
        let mut room = std::pin::pin!(intake.room());
        tokio::select! {
            biased;
            () = &mut room => panic!("there is none"),
            () = std::future::ready(()) => {}
        }
        assert_eq!(intake.take().commands.len(), BATCH_COMMANDS);
        room.await;
    }

    fn announce(intake: &Intake) {
        intake.submit([Job::Announced(begin(), ReplyTo::Nobody)]);
    }

    async fn waited(intake: &Intake) -> std::time::Duration {
        let start = clock::now();
        intake.filled().await;
        clock::now() - start
    }

    #[tokio::test(start_paused = true)]
    async fn what_was_announced_goes_with_what_is_waited_for() {
        let intake = Intake::new();
        announce(&intake);
        let (once, _answer) = oneshot::channel();
        intake.submit([Job::Command(commit(), ReplyTo::Once(once))]);
        assert!(waited(&intake).await.is_zero());
        let commands = intake.take().commands;
        assert_eq!(commands, [begin(), commit()]);
    }

    #[tokio::test(start_paused = true)]
    async fn what_was_announced_goes_alone_after_a_while() {
        let intake = Intake::new();
        announce(&intake);
        let start = clock::now();
        tokio::time::advance(ANNOUNCED_WAIT / 2).await;
        announce(&intake);
        intake.filled().await;
        assert!(clock::now() - start >= ANNOUNCED_WAIT);
        assert!(clock::now() - start < ANNOUNCED_WAIT * 2);
        assert_eq!(intake.take().commands.len(), 2);
        announce(&intake);
        assert!(!waited(&intake).await.is_zero(), "it is a new one's turn");
    }

    fn finish(intake: &Intake) {
        let finish = Command::FinishBranch(accede_core::FinishBranch {
            xid: xid(),
            branch: accede_core::BranchId(1),
            attempt: accede_core::Attempt(1),
            epoch: accede_core::Epoch(1),
            outcome: accede_core::Outcome::Finished,
        });
        intake.submit([Job::Announced(finish, ReplyTo::Nobody)]);
    }

    #[tokio::test(start_paused = true)]
    async fn finishes_wait_for_company_where_it_came_of_late() {
        let intake = Intake::new();
        finish(&intake);
        assert!(waited(&intake).await.is_zero(), "nobody came yet");
        intake.take();
        intake.written();
        fill(&intake, 1);
        intake.take();
        finish(&intake);
        assert!(waited(&intake).await.is_zero(), "that one came after it");
        intake.take();
        // This one must wait until the finish is written, and could have gone with it.
        fill(&intake, 1);
        intake.take();
        intake.written();
        finish(&intake);
        assert!(!waited(&intake).await.is_zero(), "it pays to wait");
        intake.take();
        intake.written();
        finish(&intake);
        assert!(
            waited(&intake).await.is_zero(),
            "the last one waited in vain"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn what_was_announced_goes_at_once_when_somebody_waits_for_it() {
        let intake = Intake::new();
        intake.hurry();
        announce(&intake);
        intake.hurry();
        assert!(waited(&intake).await.is_zero());
        intake.take();
        for _ in 0..BATCH_COMMANDS {
            announce(&intake);
        }
        assert!(waited(&intake).await.is_zero(), "an entry's worth");
        announce(&intake);
        intake.take();
        assert!(waited(&intake).await.is_zero(), "left by a full entry");
    }

    #[test]
    fn an_entry_has_a_size() {
        let intake = Intake::new();
        let big = Command::RollBack(RollBack {
            xid: xid(),
            detail: "x".repeat(BATCH_BYTES / 4),
        });
        intake.submit((0..9).map(|_| Job::Command(big.clone(), ReplyTo::Nobody)));
        assert_eq!(intake.take().commands.len(), 4);
    }

    #[tokio::test]
    async fn a_shutdown_finishes_before_it_refuses_all() {
        let intake = Intake::new();
        intake.narrow(Gate::Finishing);
        assert_eq!(answer(&intake, begin()).await, Some(Trouble::ShuttingDown));
        assert_eq!(answer(&intake, commit()).await, None);
        let (once, left) = oneshot::channel();
        intake.submit([Job::Command(commit(), ReplyTo::Once(once))]);
        intake.narrow(Gate::Shut);
        assert_eq!(left.await, Ok(Err(Trouble::ShuttingDown)));
        assert_eq!(answer(&intake, commit()).await, Some(Trouble::ShuttingDown));
        intake.narrow(Gate::Open);
        assert_eq!(intake.gate(), Gate::Shut);
    }
}
