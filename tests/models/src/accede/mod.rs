//! Models Accede's three-phase commit. The coordinator is a replicated log, `PreCommitted` is an
//! irrevocable entry in it, and the table in `accede_core::alone` defines what participants do on
//! their own.
//!
//! Messages can be late, lost or duplicated: they stay in flight until all of them are lost
//! together. A leader stores no votes. It decides when every yes vote is in flight to it, and
//! participants resend their votes. Timeouts can fire at any point.

mod branch;
mod entries;
mod log;

use std::fmt;

use branch::Branch;
use entries::Command;
use log::{Log, Status};

use accede_core::alone::{Knows, Phase};

use crate::{
    explorer::{Model, Next},
    limits::{self, Faults},
    rules::{Outcome, Party},
};

/// Accede's three-phase commit.
pub(crate) struct Accede {
    pub(crate) coordinators: usize,
    pub(crate) planted: Planted,
    pub(crate) faults: Faults,
}

/// A deliberate bug in the protocol, which the model checker must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Planted {
    Nothing,
    /// A participant that voted yes aborts when it times out.
    AbortOnSilence,
    /// A coordinator answers queries from its own log, without a read barrier.
    NoReadBarrier,
    /// A later leader may roll back a pre-committed transaction.
    RevocablePreCommit,
    /// A participant that voted yes commits when it times out.
    CommitBeforePreCommit,
    /// Coordinators wait for votes indefinitely.
    NoExpiry,
}

#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct State {
    log: Log,
    branches: Vec<Branch>,
    spurious_elections: u8,
    crashes: u8,
}

/// A state transition. Coordinators and participants are numbered from 0 here, and from 1 in
/// traces.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    Propose(usize, Command),
    Replicate(usize, usize),
    Elect(usize, usize),
    /// The leader sends the committed status to all participants.
    Order(usize, Status),
    /// A participant times out and queries a coordinator, which sends its response.
    Answer(usize, usize, Status),
    VoteYes(usize),
    RepeatYes(usize),
    /// A participant acts on a notification or a timeout, and enters this phase.
    EnterPhase(usize, Knows, Phase),
    LoseMessages,
    CrashCoordinator(usize),
    RestartCoordinator(usize),
    Crash(usize),
    Restart(usize),
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Propose(c, command) => {
                let what = match command {
                    Command::LeaderStart => "TakeOffice",
                    Command::Prepare => "Preparing",
                    Command::PreCommit => "PreCommitted, since all voted yes",
                    Command::Commit => "Committing",
                    Command::RollBack => "RollingBack",
                };
                write!(f, "coordinator {} appends {what}", c + 1)
            }
            Self::Replicate(c, to) => {
                write!(
                    f,
                    "coordinator {} replicates its log to coordinator {}",
                    c + 1,
                    to + 1
                )
            }
            Self::Elect(c, voter) if c == voter => {
                write!(f, "coordinator {} is elected for a new term", c + 1)
            }
            Self::Elect(c, voter) => {
                let voter = voter + 1;
                write!(
                    f,
                    "coordinator {} is elected for a new term with the vote of {voter}",
                    c + 1
                )
            }
            Self::Order(c, status) => {
                write!(
                    f,
                    "coordinator {} notifies all participants: {status:?}",
                    c + 1
                )
            }
            Self::Answer(c, p, status) => {
                let p = p + 1;
                write!(
                    f,
                    "participant {p} asks; coordinator {} responds: {status:?}",
                    c + 1
                )
            }
            Self::VoteYes(p) => write!(f, "participant {} is asked and votes yes", p + 1),
            Self::RepeatYes(p) => write!(f, "participant {} resends its yes vote", p + 1),
            Self::EnterPhase(p, Knows::Silence, phase) => {
                write!(
                    f,
                    "participant {} times out and acts on its own: {phase:?}",
                    p + 1
                )
            }
            Self::EnterPhase(p, knows, phase) => {
                write!(f, "participant {} receives {knows:?}: {phase:?}", p + 1)
            }
            Self::LoseMessages => f.write_str("all in-flight messages are lost"),
            Self::CrashCoordinator(c) => write!(f, "coordinator {} crashes", c + 1),
            Self::RestartCoordinator(c) => write!(f, "coordinator {} restarts", c + 1),
            Self::Crash(p) => write!(f, "participant {} crashes", p + 1),
            Self::Restart(p) => write!(f, "participant {} restarts", p + 1),
        }
    }
}

impl Accede {
    fn coordinator_steps(&self, state: &State, at: usize, next: &mut Next<Self>) {
        let log = &state.log;
        if !log.nodes[at].is_up {
            next.add(state, Step::RestartCoordinator(at), |s| {
                s.log.nodes[at].is_up = true
            });
            return;
        }
        if state.crashes > 0 {
            next.add(state, Step::CrashCoordinator(at), |s| {
                s.crashes -= 1;
                s.log.crash(at);
            });
        }
        let all_yes = state.branches.iter().all(|b| b.yes);
        for command in log.proposals(at, all_yes, self.planted) {
            next.add(state, Step::Propose(at, command), |s| {
                s.log.propose(at, command)
            });
        }
        let is_spurious = log.has_leader();
        for other in 0..log.nodes.len() {
            if log.can_replicate(at, other) {
                next.add(state, Step::Replicate(at, other), |s| {
                    s.log.replicate(at, other)
                });
            }
            if log.can_elect(at, other) && (!is_spurious || state.spurious_elections > 0) {
                next.add(state, Step::Elect(at, other), |s| {
                    s.spurious_elections -= u8::from(is_spurious);
                    s.log.elect(at, other);
                });
            }
        }
        self.notification_steps(state, at, next);
    }

    fn notification_steps(&self, state: &State, at: usize, next: &mut Next<Self>) {
        if let Some(status) = state.log.leader_status(at, self.planted) {
            next.add(state, Step::Order(at, status), |s| {
                for branch in &mut s.branches {
                    branch.notify(status);
                }
            });
        }
        let answer = state.log.answer(at, self.planted);
        // Skip a query whose response would report no decision, since it would change nothing.
        let Some(status) = answer.filter(|status| status.outcome().is_some()) else {
            return;
        };
        for (asking, branch) in state.branches.iter().enumerate() {
            if branch.is_up && branch.phase == Phase::Prepared {
                let step = Step::Answer(at, asking, status);
                next.add(state, step, |s| s.branches[asking].notify(status));
            }
        }
    }

    fn branch_steps(&self, state: &State, at: usize, next: &mut Next<Self>) {
        let branch = &state.branches[at];
        if branch.has_ended() {
            return;
        }
        if !branch.is_up {
            next.add(state, Step::Restart(at), |s| s.branches[at].is_up = true);
            return;
        }
        // One crashed participant is enough to check that the others do not wait for it.
        if self.faults.participants_crash && state.branches.iter().all(|b| b.is_up) {
            next.add(state, Step::Crash(at), |s| s.branches[at].is_up = false);
        }
        if branch.phase == Phase::Working && branch.asked {
            next.add(state, Step::VoteYes(at), |s| {
                s.branches[at].enter_phase(Phase::Prepared);
                s.branches[at].yes = true;
            });
        }
        if branch.phase == Phase::Prepared {
            next.add(state, Step::RepeatYes(at), |s| s.branches[at].yes = true);
        }
        for knows in branch.news().chain([Knows::Silence]) {
            if let Some(phase) = branch.next_phase(knows, self.planted) {
                let step = Step::EnterPhase(at, knows, phase);
                next.add(state, step, |s| s.branches[at].enter_phase(phase));
            }
        }
    }
}

impl Model for Accede {
    type State = State;
    type Step = Step;

    fn start(&self) -> State {
        State {
            log: Log::new(self.coordinators),
            branches: vec![Branch::new(); limits::BRANCHES],
            spurious_elections: self.faults.spurious_elections,
            crashes: self.faults.crashes,
        }
    }

    fn steps(&self, state: &State, next: &mut Next<Self>) {
        // Stop exploring once every participant has committed or aborted, since none can change its
        // outcome.
        if state.branches.iter().all(Branch::has_ended) {
            return;
        }
        for at in 0..self.coordinators {
            self.coordinator_steps(state, at, next);
        }
        for at in 0..state.branches.len() {
            self.branch_steps(state, at, next);
        }
        if self.faults.loses_messages {
            next.add(state, Step::LoseMessages, |s| {
                s.branches.iter_mut().for_each(Branch::lose_messages);
            });
        }
    }

    fn parties(&self, state: &State) -> Vec<Party> {
        state.branches.iter().map(Branch::party).collect()
    }

    fn canonical(&self, state: &State) -> State {
        let mut state = state.clone();
        state.log.nodes.sort();
        state.branches.sort();
        state
    }

    fn contradicts(&self, state: &State) -> bool {
        let log = state.log.outcomes(self.planted);
        let branches = state.branches.iter().filter_map(|b| b.party().decided);
        let mut outcomes: Vec<Outcome> = log.chain(branches).collect();
        outcomes.dedup();
        outcomes.len() > 1 || state.branches.iter().any(Branch::is_contradicted)
    }

    fn has_ended(&self, state: &State) -> bool {
        state.branches.iter().all(|b| !b.is_up || b.has_ended())
    }

    /// Whether the termination check may assume that this step eventually happens. The protocol
    /// must finish with only a majority of coordinators up, so a coordinator's restart is assumed
    /// only while no majority is up. A participant's restart is never assumed.
    fn is_fair_step(&self, state: &State, step: Step) -> bool {
        match step {
            Step::LoseMessages | Step::CrashCoordinator(_) | Step::Crash(_) | Step::Restart(_) => {
                false
            }
            Step::RestartCoordinator(_) => !state.log.has_majority_up(),
            Step::Elect(..) => !state.log.has_leader(),
            Step::Propose(..)
            | Step::Replicate(..)
            | Step::Order(..)
            | Step::Answer(..)
            | Step::VoteYes(_)
            | Step::RepeatYes(_)
            | Step::EnterPhase(..) => true,
        }
    }

    fn describe(&self, state: &State) -> String {
        let mut text = state.log.describe(self.planted);
        for (at, branch) in state.branches.iter().enumerate() {
            text += &format!("; participant {} {}", at + 1, branch.describe());
        }
        text
    }
}
