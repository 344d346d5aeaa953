//! Models the commit of held sessions: open transactions in several databases, the last of which
//! may commit without preparing.
//!
//! Each order may reach the agent that holds the session, or a replica, which sees only the
//! database. Orders and votes stay in the network forever, so they may be late, duplicated or never
//! delivered. The branches prepare before the commit request is logged, so a crash can hide that
//! they did. After that, crashes only repeat orders. The reports of phase two are never logged here:
//! the caller gets its response on their arrival, and then reads.

use std::fmt;

use crate::{
    explorer::{Model, Next},
    limits::HELD_BRANCHES,
    rules::{Outcome, Party},
};

const LAST: usize = HELD_BRANCHES - 1;

#[derive(Clone, Copy)]
pub(crate) struct Held {
    pub(crate) commits_last: bool,
    pub(crate) planted: Option<Bug>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Bug {
    /// The last branch is ordered to commit while the others are preparing.
    DelegatesEarly,
    /// The coordinator rolls back at the deadline although it has delegated the decision.
    DelegationTimesOut,
    /// A replica that finds no trace of a branch votes no without writing its fence.
    NoFence,
    /// A replica that finds no trace of a branch assumes that it only read.
    LostMeansReadOnly,
    /// The coordinator takes a branch's unlogged vote for the report of its commit.
    VoteCountsAsReport,
    /// A new leader assumes that no branch is prepared, because its log has no commit request.
    ForgetsEarlyPrepares,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    Prepare,
    CommitOnePhase,
    Commit,
    RollBack,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Vote {
    Prepared,
    /// The branch has committed in one phase, or only read.
    Finished,
    Refused,
}

/// What a database has stored about its branch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Stored {
    #[default]
    Nothing,
    Prepared,
    Committed,
    Fenced,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Branch {
    is_closed: bool,
    has_written: bool,
    stored: Stored,
    /// Which votes were sent.
    votes: [bool; 3],
    /// The success of the order to commit was sent.
    has_reported: bool,
    /// The coordinator has logged that the branch is prepared, or that it only read.
    logged: Option<Logged>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Logged {
    Prepared,
    ReadOnly,
}

#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct State {
    branches: [Branch; HELD_BRANCHES],
    is_requested: bool,
    is_request_logged: bool,
    /// The leader has changed before any request was logged.
    is_inherited: bool,
    /// The transaction has ended without orders to roll back.
    is_given_up: bool,
    is_delegated: bool,
    decision: Option<Outcome>,
    /// What the caller has read after the response to its commit.
    seen: Option<Outcome>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    Write(usize),
    Lose(usize),
    Holder(usize, Order),
    Replica(usize, Order),
    Log(usize, Vote),
    Request,
    LogRequest,
    Crash,
    GiveUp,
    Delegate,
    Commit,
    TimeOut,
    Respond,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Write(b) => write!(f, "session {} writes", b + 1),
            Self::Lose(b) => write!(f, "session {} is lost or reaches its deadline", b + 1),
            Self::Holder(b, order) => write!(f, "the holder of {} gets {order:?}", b + 1),
            Self::Replica(b, order) => write!(f, "a replica of {} gets {order:?}", b + 1),
            Self::Log(b, vote) => write!(f, "the coordinator logs {vote:?} for {}", b + 1),
            Self::Request => f.write_str("the commit is requested"),
            Self::LogRequest => f.write_str("the coordinator logs the request"),
            Self::Crash => f.write_str("another leader takes over"),
            Self::GiveUp => f.write_str("the coordinator rolls back without orders"),
            Self::Delegate => f.write_str("the coordinator delegates the decision"),
            Self::Commit => f.write_str("the coordinator decides to commit"),
            Self::Respond => f.write_str("the commit responds, and its caller reads"),
            Self::TimeOut => f.write_str("the coordinator rolls back"),
        }
    }
}

impl Branch {
    fn vote(&mut self, vote: Vote) {
        self.votes[vote as usize] = true;
    }

    /// Ends the open session for an order. Its fence row collides with a replica's.
    fn end(&mut self, order: Order) {
        self.is_closed = true;
        let (stored, vote) = match order {
            Order::Commit | Order::RollBack => return,
            _ if !self.has_written => return self.vote(Vote::Finished),
            _ if self.stored == Stored::Fenced => return self.vote(Vote::Refused),
            Order::Prepare => (Stored::Prepared, Vote::Prepared),
            Order::CommitOnePhase => (Stored::Committed, Vote::Finished),
        };
        self.stored = stored;
        self.vote(vote);
    }
}

impl Held {
    fn has(self, bug: Bug) -> bool {
        self.planted == Some(bug)
    }

    fn is_last(self, b: usize) -> bool {
        self.commits_last && b == LAST
    }

    fn was_sent(self, state: &State, b: usize, order: Order) -> bool {
        let takes_part = !state.is_given_up && state.branches[b].logged != Some(Logged::ReadOnly);
        match order {
            Order::Prepare => state.is_requested && !self.is_last(b),
            Order::CommitOnePhase => state.is_delegated && self.is_last(b),
            Order::Commit => takes_part && state.decision == Some(Outcome::Committed),
            Order::RollBack => takes_part && state.decision == Some(Outcome::Aborted),
        }
    }

    /// Carries out an order with nothing but the database.
    fn look_up(self, branch: &mut Branch, order: Order) {
        match (order, branch.stored) {
            (Order::Commit, Stored::Prepared) => {
                branch.stored = Stored::Committed;
                branch.has_reported = true;
            }
            (Order::RollBack, Stored::Nothing | Stored::Prepared) => branch.stored = Stored::Fenced,
            (Order::Commit | Order::RollBack, _) | (Order::Prepare, Stored::Committed) => {}
            (_, Stored::Prepared) => branch.vote(Vote::Prepared),
            (Order::CommitOnePhase, Stored::Committed) => branch.vote(Vote::Finished),
            (_, Stored::Nothing) if self.has(Bug::LostMeansReadOnly) => branch.vote(Vote::Finished),
            (_, Stored::Nothing) if self.has(Bug::NoFence) => branch.vote(Vote::Refused),
            (_, Stored::Nothing | Stored::Fenced) => {
                branch.stored = Stored::Fenced;
                branch.vote(Vote::Refused);
            }
        }
    }

    fn steps_before_logging(self, state: &State, next: &mut Next<Self>) {
        next.add(state, Step::Request, |s| s.is_requested = true);
        next.add(state, Step::Crash, |s| s.is_inherited = true);
        if state.is_requested {
            next.add(state, Step::LogRequest, |s| {
                (s.is_request_logged, s.is_inherited) = (true, false);
            });
        }
        let may_be_prepared = if state.is_inherited {
            !self.has(Bug::ForgetsEarlyPrepares)
        } else {
            state.is_requested
        };
        if !may_be_prepared {
            next.add(state, Step::GiveUp, |s| {
                (s.decision, s.is_given_up) = (Some(Outcome::Aborted), true);
            });
        }
    }

    fn respond(self, state: &State, next: &mut Next<Self>) {
        let is_awaited = |branch: &Branch| {
            branch.logged == Some(Logged::Prepared)
                && !branch.has_reported
                && !self.has(Bug::VoteCountsAsReport)
        };
        if state.decision != Some(Outcome::Committed)
            || state.seen.is_some()
            || state.branches.iter().any(is_awaited)
        {
            return;
        }
        let is_hidden = |branch: &Branch| branch.has_written && branch.stored != Stored::Committed;
        let seen = if state.branches.iter().any(is_hidden) {
            Outcome::Aborted
        } else {
            Outcome::Committed
        };
        next.add(state, Step::Respond, |s| s.seen = Some(seen));
    }

    fn branch_steps(self, state: &State, b: usize, next: &mut Next<Self>) {
        let branch = state.branches[b];
        if !branch.is_closed {
            next.add(state, Step::Write(b), |s| s.branches[b].has_written = true);
            next.add(state, Step::Lose(b), |s| s.branches[b].is_closed = true);
        }
        let orders = [
            Order::Prepare,
            Order::CommitOnePhase,
            Order::Commit,
            Order::RollBack,
        ];
        for order in orders
            .into_iter()
            .filter(|order| self.was_sent(state, b, *order))
        {
            if !branch.is_closed {
                next.add(state, Step::Holder(b, order), |s| s.branches[b].end(order));
            }
            next.add(state, Step::Replica(b, order), |s| {
                self.look_up(&mut s.branches[b], order)
            });
        }
        // Only the first vote counts.
        if !state.is_request_logged || state.decision.is_some() || branch.logged.is_some() {
            return;
        }
        let votes = [Vote::Prepared, Vote::Finished, Vote::Refused];
        for vote in votes
            .into_iter()
            .filter(|vote| branch.votes[*vote as usize])
        {
            next.add(state, Step::Log(b, vote), |s| match vote {
                Vote::Refused => s.decision = Some(Outcome::Aborted),
                Vote::Finished if self.is_last(b) => s.decision = Some(Outcome::Committed),
                Vote::Finished => s.branches[b].logged = Some(Logged::ReadOnly),
                Vote::Prepared => s.branches[b].logged = Some(Logged::Prepared),
            });
        }
    }
}

impl Model for Held {
    type State = State;
    type Step = Step;

    fn start(&self) -> State {
        State::default()
    }

    fn steps(&self, state: &State, next: &mut Next<Self>) {
        for b in 0..HELD_BRANCHES {
            self.branch_steps(state, b, next);
        }
        if state.decision.is_some() {
            return self.respond(state, next);
        }
        if !state.is_request_logged {
            self.steps_before_logging(state, next);
        }
        if !state.is_delegated || self.has(Bug::DelegationTimesOut) {
            next.add(state, Step::TimeOut, |s| {
                s.decision = Some(Outcome::Aborted)
            });
        }
        let has_voted = |b: usize| self.is_last(b) || state.branches[b].logged.is_some();
        let is_early = state.is_request_logged && self.has(Bug::DelegatesEarly);
        if is_early || (0..HELD_BRANCHES).all(has_voted) {
            if self.commits_last {
                next.add(state, Step::Delegate, |s| s.is_delegated = true)
            } else {
                next.add(state, Step::Commit, |s| {
                    s.decision = Some(Outcome::Committed)
                })
            }
        }
    }

    /// A session that only read has no outcome.
    fn parties(&self, state: &State) -> Vec<Party> {
        let ended = state.branches.iter().map(|branch| match branch.stored {
            Stored::Committed => Some(Outcome::Committed),
            Stored::Nothing | Stored::Fenced if branch.is_closed && branch.has_written => {
                Some(Outcome::Aborted)
            }
            Stored::Nothing | Stored::Prepared | Stored::Fenced => None,
        });
        let party = |decided| Party {
            decided,
            voted_yes: true,
        };
        ended
            .chain([state.decision, state.seen])
            .map(party)
            .collect()
    }

    fn has_ended(&self, state: &State) -> bool {
        let is_over = |branch: &Branch| branch.is_closed && branch.stored != Stored::Prepared;
        state.decision.is_some() && state.branches.iter().all(is_over)
    }

    /// A session's deadline ends it if no order does.
    fn is_fair_step(&self, state: &State, step: Step) -> bool {
        match step {
            Step::Write(_) | Step::Request | Step::Crash | Step::GiveUp => false,
            Step::Lose(_) => state.decision.is_some(),
            _ => true,
        }
    }

    fn describe(&self, state: &State) -> String {
        let branches = state.branches.map(|b| (b.stored, b.has_written));
        format!(
            "decided: {:?}; stored, and whether written: {branches:?}",
            state.decision
        )
    }
}
