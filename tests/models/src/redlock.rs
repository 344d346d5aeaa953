//! Models RedLock with a second round that generates fencing tokens, as in `examples/locks`. An
//! attempt acquires the key on a majority of Redis masters and reads a counter on each. It then
//! writes the highest counter plus one to a majority, and uses that number as its token. Keys can
//! expire at any moment.

use std::fmt;

use crate::{
    explorer::{Model, Next},
    limits::{REDLOCK_ATTEMPTS as ATTEMPTS, REDLOCK_MASTERS as MASTERS},
    rules::Party,
};

const MAJORITY: usize = MASTERS / 2 + 1;

pub(crate) struct RedLock {
    /// Whether a counter is raised only where the attempt still owns the key. The planted bug omits
    /// this.
    pub(crate) checks_owner: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Master {
    key: Option<usize>,
    counter: u8,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Attempt {
    /// The highest token held when this attempt began, or `None` if it has not begun.
    above: Option<u8>,
    /// Each master's counter at the time when the attempt acquired its key.
    read: [Option<u8>; MASTERS],
    asks: Option<u8>,
    raised: [bool; MASTERS],
    holds: Option<u8>,
}

#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct State {
    masters: [Master; MASTERS],
    attempts: [Attempt; ATTEMPTS],
}

/// A state transition. The first index is an attempt and the second a master. Both are numbered
/// from 0 here, and from 1 in traces.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    Begin(usize),
    Lock(usize, usize),
    Expire(usize),
    Ask(usize, u8),
    Raise(usize, usize),
    Hold(usize),
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Begin(a) => write!(f, "attempt {} starts", a + 1),
            Self::Lock(a, m) => write!(f, "attempt {} acquires the key on master {}", a + 1, m + 1),
            Self::Expire(m) => write!(f, "the key on master {} expires", m + 1),
            Self::Ask(a, token) => write!(f, "attempt {} asks for token {token}", a + 1),
            Self::Raise(a, m) => write!(
                f,
                "attempt {} raises the counter of master {}",
                a + 1,
                m + 1
            ),
            Self::Hold(a) => write!(f, "attempt {} holds its token", a + 1),
        }
    }
}

impl RedLock {
    fn attempt_steps(&self, state: &State, a: usize, next: &mut Next<Self>) {
        let attempt = &state.attempts[a];
        for (m, master) in state.masters.iter().enumerate() {
            match attempt.asks {
                None if master.key.is_none() && attempt.read[m].is_none() => {
                    next.add(state, Step::Lock(a, m), |s| {
                        s.masters[m].key = Some(a);
                        s.attempts[a].read[m] = Some(master.counter);
                    });
                }
                Some(token) if master.key == Some(a) || !self.checks_owner => {
                    next.add(state, Step::Raise(a, m), |s| {
                        s.masters[m].counter = master.counter.max(token);
                        s.attempts[a].raised[m] = true;
                    });
                }
                _ => {}
            }
        }
        let counters = || attempt.read.iter().flatten();
        if attempt.asks.is_none() && counters().count() >= MAJORITY {
            let token = counters().max().map_or(1, |counter| counter + 1);
            next.add(state, Step::Ask(a, token), |s| {
                s.attempts[a].asks = Some(token)
            });
        }
        if attempt.raised.iter().filter(|raised| **raised).count() >= MAJORITY {
            next.add(state, Step::Hold(a), |s| s.attempts[a].holds = attempt.asks);
        }
    }
}

impl Model for RedLock {
    type State = State;
    type Step = Step;

    fn start(&self) -> State {
        State::default()
    }

    fn steps(&self, state: &State, next: &mut Next<Self>) {
        for m in 0..MASTERS {
            next.add(state, Step::Expire(m), |s| s.masters[m].key = None);
        }
        let highest = state.attempts.iter().filter_map(|a| a.holds).max();
        for (a, attempt) in state.attempts.iter().enumerate() {
            match attempt.above {
                Some(_) => self.attempt_steps(state, a, next),
                None => next.add(state, Step::Begin(a), |s| {
                    s.attempts[a].above = highest.or(Some(0))
                }),
            }
        }
    }

    /// This model has no transaction, so no node decides.
    fn parties(&self, _: &State) -> Vec<Party> {
        Vec::new()
    }

    /// Whether two attempts hold the same token, or a later holder has a lower token.
    fn contradicts(&self, state: &State) -> bool {
        let holders = || state.attempts.iter().filter(|a| a.holds.is_some());
        holders()
            .any(|a| a.holds <= a.above || holders().filter(|b| b.holds == a.holds).count() > 1)
    }

    /// Attempts may fail, so every state is a valid final state.
    fn has_ended(&self, _: &State) -> bool {
        true
    }

    fn is_fair_step(&self, _: &State, _: Step) -> bool {
        true
    }

    fn describe(&self, state: &State) -> String {
        format!("tokens held: {:?}", state.attempts.map(|a| a.holds))
    }
}
