//! Models phase two and saga steps. A branch handles one order at a time, and a duplicate that
//! arrives meanwhile only updates the attempt number and epoch that the response echoes.

use accede_core::{Action, Command, FinishBranch, Mode, Order, Outcome, Payload, Problem};

use super::{Agent, AgentEvent, OrderVersion};
use crate::{
    client::REFUSED_INPUT,
    database::{BranchKey, Fence, NotFinished, Record},
    environment::Env,
    message::{Peer, Request},
    oracle::Observation,
    sender::MessageId,
};

/// The operation that an order requests for a branch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Job {
    Commit,
    PreCommit,
    RollBack {
        was_done: bool,
        forced: bool,
    },
    /// Runs a saga step. If `cannot` is set, the participant refuses the step.
    Run {
        cannot: bool,
    },
    Compensate,
    /// Prepares an XA branch that is kept open.
    Prepare,
    CommitOnePhase,
    /// Handles a message, which is `None` if its payload is corrupt.
    Receive(Option<MessageId>),
}

/// An order that the agent is executing.
#[derive(Debug)]
pub(super) struct RunningOrder {
    database: usize,
    /// The branch's mode, if it is 3PC, TCC or XA.
    promised: Option<Mode>,
    job: Job,
    version: OrderVersion,
    /// A newer order for a different operation, which runs if the current one does not succeed.
    next: Option<(Job, OrderVersion)>,
}

impl Agent {
    /// Accepts an order from the coordinator.
    pub(super) fn order(&mut self, env: &mut Env, order: &Order) {
        let key: BranchKey = (order.xid, order.branch);
        let is_action = !matches!(order.mode, Mode::At | Mode::Xa);
        let db_index = env.databases.iter().position(|database| {
            if is_action {
                database.action == order.resource
            } else {
                database.resource == order.resource
            }
        });
        let Some(database) = db_index.filter(|db_index| self.databases.contains(db_index)) else {
            return;
        };
        let version = OrderVersion {
            attempt: order.attempt,
            epoch: order.epoch,
        };
        let job = match order.action {
            Action::Run => Job::Run {
                cannot: &*order.payload == REFUSED_INPUT,
            },
            _ if order.mode == Mode::Saga => Job::Compensate,
            _ if order.mode == Mode::Message => Job::Receive(MessageId::read(&order.payload)),
            Action::Commit => Job::Commit,
            Action::PreCommit => Job::PreCommit,
            Action::Prepare => Job::Prepare,
            Action::CommitOnePhase => Job::CommitOnePhase,
            Action::RollBack | Action::Accept => Job::RollBack {
                was_done: order.was_done,
                forced: false,
            },
            Action::RollBackForced => Job::RollBack {
                was_done: order.was_done,
                forced: true,
            },
        };
        if let Some(running) = self.running_orders.get_mut(&key) {
            if running.job == job {
                running.version = version;
                running.next = None;
            } else {
                running.next = Some((job, version));
            }
            let tag = self.next_number();
            env.ask(self.me(), tag, Request::InProgress(order.xid, order.branch));
            return;
        }
        self.running_orders.insert(
            key,
            RunningOrder {
                database,
                promised: Some(order.mode)
                    .filter(|mode| !matches!(mode, Mode::At | Mode::Saga | Mode::Message)),
                job,
                version,
                next: None,
            },
        );
        self.schedule(env, key);
    }

    fn schedule(&self, env: &mut Env, key: BranchKey) {
        let mut ms = env.random.between(1, 6);
        if env.injects_fault(env.rates.slow_agent) {
            ms += env.random.between(100, 12_000);
        }
        env.agent_later(ms, self.me(), AgentEvent::PhaseTwo(key));
    }

    /// Executes an order in the database, and schedules the response.
    pub(super) fn phase_two(&mut self, env: &mut Env, key: BranchKey) {
        let Some(running) = self.running_orders.get(&key) else {
            return;
        };
        let (db_index, job, promised) = (running.database, running.job, running.promised);
        let is_kept_open_order = matches!(job, Job::Prepare | Job::CommitOnePhase);
        if is_kept_open_order && self.may_open(db_index, key) {
            return self.schedule(env, key);
        }
        if matches!(job, Job::RollBack { .. }) {
            // Closing its database session rolls back an XA branch that was kept open. The code
            // below still records the branch as aborted.
            self.kept_open.remove(&key);
        }
        let outcome = if !env.databases[db_index].up {
            Outcome::Unavailable(problem("the database is down"))
        } else if env.injects_fault(env.rates.failed_order) {
            Outcome::Failed(problem("the database returned an error"))
        } else if env.injects_fault(env.rates.stuck_order) {
            Outcome::Stuck(problem("this needs manual repair"))
        } else if is_kept_open_order {
            self.execute_open_order(env, db_index, key, job)
        } else if let Some(mode) = promised {
            self.execute_promise_order(env, db_index, (key, mode), job)
        } else {
            match job {
                Job::PreCommit | Job::Prepare | Job::CommitOnePhase => {
                    Outcome::Stuck(problem("nothing was promised"))
                }
                Job::Commit => commit(env, self.me(), db_index, key),
                Job::RollBack { was_done, forced } => {
                    roll_back(env, self.me(), db_index, key, (was_done, forced))
                }
                Job::Run { cannot: true } => Outcome::Refused(problem("sold out")),
                Job::Run { cannot: false } => run(env, self.me(), db_index, key),
                Job::Compensate => compensate(env, self.me(), db_index, key),
                Job::Receive(message) => receive(env, self.me(), db_index, key, message),
            }
        };
        let ms = env.random.between(1, 3);
        env.agent_later(ms, self.me(), AgentEvent::PhaseTwoDone(key, outcome));
    }

    /// Reports an order's outcome with the latest attempt number and epoch, or starts a different
    /// order that arrived for the branch meanwhile.
    pub(super) fn phase_two_done(&mut self, env: &mut Env, key: BranchKey, outcome: Outcome) {
        let Some(mut running) = self.running_orders.remove(&key) else {
            return;
        };
        let version = match running.next.take() {
            // The branch has finished, so this outcome also answers the order that arrived
            // meanwhile.
            Some((_, version)) if outcome == Outcome::Finished => version,
            Some((job, version)) => {
                self.running_orders.insert(
                    key,
                    RunningOrder {
                        job,
                        version,
                        ..running
                    },
                );
                return self.schedule(env, key);
            }
            None => running.version,
        };
        let (xid, branch) = key;
        env.note(self.me().address, Some(xid), || {
            let how = match &outcome {
                Outcome::Finished => "finished".to_owned(),
                Outcome::PreCommitted => "pre-committed".to_owned(),
                other => format!("{other:?}"),
            };
            format!(
                "responds to attempt {} for branch {}: {how}",
                version.attempt.0, branch.0
            )
        });
        let finish = FinishBranch {
            xid,
            branch,
            attempt: version.attempt,
            epoch: version.epoch,
            outcome,
        };
        let tag = self.next_number();
        env.ask(
            self.me(),
            tag,
            Request::Command(Command::FinishBranch(finish)),
        );
    }
}

fn run(env: &mut Env, me: Peer, db_index: usize, key: BranchKey) -> Outcome {
    let (xid, branch) = key;
    match env.databases[db_index].run_step(key) {
        (Fence::FencedOff, _) => Outcome::Refused(problem("it was already compensated")),
        (Fence::Done, fresh) => {
            if fresh {
                env.note(me.address, Some(xid), || {
                    format!("runs the step of branch {}", branch.0)
                });
                env.observe(&Observation::StepDone { xid, branch });
            }
            Outcome::Ran(Payload::from(&b"done"[..]))
        }
    }
}

fn receive(
    env: &mut Env,
    me: Peer,
    db_index: usize,
    (xid, branch): BranchKey,
    message: Option<MessageId>,
) -> Outcome {
    let Some(message) = message else {
        return Outcome::Stuck(problem("the message is corrupt"));
    };
    let subscription = &env.databases[db_index].action.clone();
    env.note(me.address, Some(xid), || {
        format!("{subscription} has handled {message}")
    });
    // Do not report a delivery to the invariants if its subscription has since been removed.
    if env.oracle.facts.is_open(xid, branch) {
        env.observe(&Observation::Delivered {
            subscription,
            message,
        });
    }
    Outcome::Finished
}

fn compensate(env: &mut Env, me: Peer, db_index: usize, key: BranchKey) -> Outcome {
    let (xid, branch) = key;
    if env.databases[db_index].compensate(key) != Some(Fence::FencedOff) {
        env.note(me.address, Some(xid), || {
            format!("compensates the step of branch {}", branch.0)
        });
        env.observe(&Observation::Compensated { xid, branch });
    }
    Outcome::Finished
}

fn commit(env: &mut Env, me: Peer, db_index: usize, key: BranchKey) -> Outcome {
    let (xid, branch) = key;
    if env.databases[db_index].drop_record(key) {
        env.note(me.address, Some(xid), || {
            format!("drops the undo record of branch {}", branch.0)
        });
        env.observe(&Observation::Kept { xid, branch });
    }
    Outcome::Finished
}

fn roll_back(
    env: &mut Env,
    me: Peer,
    db_index: usize,
    key: BranchKey,
    (was_done, forced): (bool, bool),
) -> Outcome {
    let (xid, branch) = key;
    let now = env.now;
    let database = &mut env.databases[db_index];
    let resource = database.resource.clone();
    let found: Vec<Option<i64>> = match database.undo.get(&key) {
        Some(Record::Undo(images)) => images
            .iter()
            .map(|image| database.value(image.row))
            .collect(),
        _ => Vec::new(),
    };
    match database.roll_back(key, was_done, forced, now) {
        Ok(images) => {
            env.note(me.address, Some(xid), || {
                format!(
                    "undoes branch {} in {resource}: {} rows",
                    branch.0,
                    images.len()
                )
            });
            if !images.is_empty() {
                let (images, found) = (&images[..], &found[..]);
                env.observe(&Observation::Undone {
                    database: &resource,
                    xid,
                    branch,
                    images,
                    found,
                });
            }
            Outcome::Finished
        }
        Err(NotFinished::Locked) => Outcome::Failed(problem("a local transaction holds the rows")),
        Err(why) => {
            let text = format!("{why:?}");
            env.observe(&Observation::CannotUndo {
                xid,
                branch,
                why: text.clone(),
            });
            Outcome::Stuck(problem(&text))
        }
    }
}

pub(super) fn problem(reason: &str) -> Problem {
    Problem {
        reason: reason.to_owned(),
        ..Problem::default()
    }
}
