//! Models when the coordinator may acknowledge a branch's registration. One transaction has an AT
//! branch on each of two databases, and another transaction wants to lock the same rows. The
//! coordinator crashes and loses everything that it has not fsynced.
//!
//! Accede acknowledges a registration once it is durable. The other variants acknowledge it
//! immediately, and after a crash grant a database's row locks only once an agent has reported its
//! undo records. Each of those is either incorrect or makes a transaction wait for a database that
//! it never used.

use std::fmt;

use crate::{
    explorer::{Model, Next},
    limits::{BRANCHES, REGISTRATION_CRASHES},
    rules::{Outcome, Party},
};

#[derive(Clone, Copy)]
pub(crate) struct Registration {
    pub(crate) answer: Answer,
    /// Whether all agents of a database may go down permanently.
    pub(crate) agents_leave: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Answer {
    Durable,
    /// Registrations are acknowledged before they are durable, with all safeguards or all but one.
    Early {
        without: Option<Safeguard>,
    },
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Safeguard {
    /// Once an agent has reported its undo records after a coordinator crash, branches that
    /// registered before the crash can no longer commit locally.
    Fence,
    /// An undo record lists all row locks of its branch, including those on unchanged rows.
    AllLocks,
    /// The coordinator remembers a transaction that was undecided at a crash until every database
    /// has reported its undo records.
    KeptDecisions,
    /// A transaction that was undecided at a coordinator crash is not reported as ended until every
    /// database has reported its undo records.
    LateEnd,
}

/// The two rows that a branch locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Row {
    Changed,
    /// An unchanged row that the undo needs, such as the parent of a deleted row.
    Needed,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Local {
    #[default]
    Unregistered,
    /// The coordinator acknowledged the branch's registration when it had crashed this many times.
    Answered(u8),
    Committed,
    Ended(Outcome),
}

/// The coordinator's record of a branch.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Known {
    is_durable: bool,
    has_all_locks: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Database {
    local: Local,
    known: Option<Known>,
    owes_report: bool,
    is_away: bool,
    /// A branch may no longer commit locally if the coordinator had crashed fewer times than this
    /// when it acknowledged the registration.
    fenced_below: u8,
    /// Which of the branch's rows a competing transaction has locked, if any.
    taken: Option<Row>,
}

#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct State {
    databases: [Database; BRANCHES],
    decision: Option<Outcome>,
    /// Whether the transaction was undecided at a crash. Only then can it have a branch that the
    /// coordinator does not know.
    was_open_at_crash: bool,
    is_reported_ended: bool,
    is_forgotten: bool,
    crashes: u8,
}

impl State {
    /// An fsync makes all earlier writes durable.
    fn fsync(&mut self) {
        for known in self.databases.iter_mut().flat_map(|d| &mut d.known) {
            known.is_durable = true;
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    Register(usize),
    CommitLocally(usize),
    GiveUp(usize),
    Report(usize),
    Take(usize, Row),
    Finish(usize),
    Leave(usize),
    Fsync,
    Decide(Outcome),
    End,
    Forget,
    Crash,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Register(b) => write!(
                f,
                "branch {} receives the acknowledgment of its registration",
                b + 1
            ),
            Self::CommitLocally(b) => write!(f, "branch {} commits locally", b + 1),
            Self::GiveUp(b) => write!(f, "branch {} rolls back locally", b + 1),
            Self::Report(b) => write!(f, "database {} reports its undo records", b + 1),
            Self::Take(b, row) => write!(
                f,
                "another transaction locks row {row:?} of database {}",
                b + 1
            ),
            Self::Finish(b) => write!(f, "branch {} is finished", b + 1),
            Self::Leave(b) => write!(f, "the agents of database {} go down", b + 1),
            Self::Fsync => f.write_str("the log is fsynced"),
            Self::Decide(outcome) => write!(f, "the coordinator decides: {outcome:?}"),
            Self::End => f.write_str("the coordinator reports that the transaction has ended"),
            Self::Forget => f.write_str("the coordinator forgets the transaction"),
            Self::Crash => f.write_str("the coordinator crashes"),
        }
    }
}

impl Registration {
    fn has(self, safeguard: Safeguard) -> bool {
        let without = Some(safeguard);
        self.answer != Answer::Early { without }
    }

    fn branch_steps(self, state: &State, b: usize, next: &mut Next<Self>) {
        let database = state.databases[b];
        let mut add = |step, change: &dyn Fn(&mut Database)| {
            next.add(state, step, |s| change(&mut s.databases[b]));
        };
        if database.is_away {
            return;
        }
        if self.agents_leave {
            add(Step::Leave(b), &|d| d.is_away = true);
        }
        let is_free = !database.owes_report && database.taken.is_none();
        match database.local {
            Local::Unregistered if is_free && state.decision.is_none() => {
                add(Step::Register(b), &|d| {
                    d.local = Local::Answered(state.crashes);
                    d.known = Some(Known {
                        is_durable: self.answer == Answer::Durable,
                        has_all_locks: true,
                    });
                });
            }
            Local::Answered(crashes) => {
                add(Step::GiveUp(b), &|d| {
                    d.local = Local::Ended(Outcome::Aborted)
                });
                if crashes >= database.fenced_below || !self.has(Safeguard::Fence) {
                    add(Step::CommitLocally(b), &|d| d.local = Local::Committed);
                }
            }
            _ => {}
        }
        if database.owes_report {
            add(Step::Report(b), &|d| self.report(state, d));
        }
        for row in [Row::Changed, Row::Needed] {
            let is_held = state.decision != Some(Outcome::Committed)
                && database
                    .known
                    .is_some_and(|known| known.has_all_locks || row == Row::Changed);
            if is_free && !is_held {
                add(Step::Take(b, row), &|d| d.taken = Some(row));
            }
        }
        if let (Some(_), Some(outcome)) = (database.known, state.decision) {
            add(Step::Finish(b), &|d| {
                (d.local, d.known) = (Local::Ended(outcome), None)
            });
        }
    }

    fn report(self, state: &State, database: &mut Database) {
        (database.owes_report, database.fenced_below) = (false, state.crashes);
        if database.local != Local::Committed || database.known.is_some() {
            return;
        }
        if state.is_forgotten {
            // The coordinator has forgotten the decision and must guess. The model rolls the branch
            // back; committing it would be wrong just as often.
            database.local = Local::Ended(Outcome::Aborted);
        } else {
            let has_all_locks = self.has(Safeguard::AllLocks);
            database.known = Some(Known {
                is_durable: false,
                has_all_locks,
            });
        }
    }
}

impl Model for Registration {
    type State = State;
    type Step = Step;

    fn start(&self) -> State {
        State::default()
    }

    fn steps(&self, state: &State, next: &mut Next<Self>) {
        for b in 0..BRANCHES {
            self.branch_steps(state, b, next);
        }
        let all = |is: fn(&Database) -> bool| state.databases.iter().all(is);
        next.add(state, Step::Fsync, State::fsync);
        for outcome in [Outcome::Committed, Outcome::Aborted] {
            // The caller requests the commit only when all its calls have succeeded.
            let may = outcome == Outcome::Aborted || all(|d| d.local == Local::Committed);
            if may && state.decision.is_none() {
                next.add(state, Step::Decide(outcome), |s| {
                    s.decision = Some(outcome);
                    s.fsync();
                });
            }
        }
        if state.decision.is_some() && all(|d| d.known.is_none()) {
            let knows_all = !state.was_open_at_crash || all(|d| !d.owes_report);
            if knows_all || !self.has(Safeguard::LateEnd) {
                next.add(state, Step::End, |s| s.is_reported_ended = true);
            }
            if knows_all || !self.has(Safeguard::KeptDecisions) {
                next.add(state, Step::Forget, |s| s.is_forgotten = true);
            }
        }
        if state.crashes < REGISTRATION_CRASHES {
            next.add(state, Step::Crash, |s| {
                s.crashes += 1;
                s.was_open_at_crash |= s.decision.is_none();
                for database in &mut s.databases {
                    database.known.take_if(|known| !known.is_durable);
                    database.owes_report = self.answer != Answer::Durable;
                }
            });
        }
    }

    fn parties(&self, state: &State) -> Vec<Party> {
        let ended = state.databases.iter().map(|database| match database.local {
            Local::Ended(outcome) => Some(outcome),
            _ => None,
        });
        let party = |decided| Party {
            decided,
            voted_yes: true,
        };
        ended.chain([state.decision]).map(party).collect()
    }

    /// Whether a branch may still need its undo although another transaction holds one of its rows,
    /// or although its own transaction is reported as rolled back.
    fn contradicts(&self, state: &State) -> bool {
        let is_exposed = |d: &Database| {
            d.local == Local::Committed && (d.taken.is_some() || state.is_reported_ended)
        };
        state.decision != Some(Outcome::Committed) && state.databases.iter().any(is_exposed)
    }

    /// Whether the transaction has ended everywhere, or is allowed to keep waiting because it has a
    /// branch in a database whose agents are down.
    fn has_ended(&self, state: &State) -> bool {
        let is_over = |d: &Database| matches!(d.local, Local::Unregistered | Local::Ended(_));
        let is_missed = |d: &Database| d.is_away && d.local != Local::Unregistered;
        state.databases.iter().any(is_missed)
            || (state.is_reported_ended && state.databases.iter().all(is_over))
    }

    fn is_fair_step(&self, _: &State, step: Step) -> bool {
        !matches!(step, Step::Crash | Step::Leave(_))
    }

    fn describe(&self, state: &State) -> String {
        let (branches, taken) = (
            state.databases.map(|d| d.local),
            state.databases.map(|d| d.taken),
        );
        format!(
            "decided: {:?}; branches: {branches:?}; another holds: {taken:?}",
            state.decision
        )
    }
}
