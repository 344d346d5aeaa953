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
    /// Whether a client raises the token counter only on the masters where it still owns the lock's
    /// key. If false (a deliberate bug), it raises the counter without that check.
    pub(crate) checks_owner: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Master {
    key: Option<usize>,
    counter: u8,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Attempt {
    /// The highest fencing token held when this attempt to take the lock began, or `None` if it has
    /// not begun.
    above: Option<u8>,
    /// The token counter that each Redis master had when this attempt set the lock's key there.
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

/// A state transition. The first index is an attempt to take the lock, and the second a Redis
/// master. Both are numbered from 0 here, and from 1 in traces.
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

    /// Whether two attempts to take the lock got the same fencing token, or a later holder got a
    /// lower one.
    fn contradicts(&self, state: &State) -> bool {
        let holders = || state.attempts.iter().filter(|a| a.holds.is_some());
        holders()
            .any(|a| a.holds <= a.above || holders().filter(|b| b.holds == a.holds).count() > 1)
    }

    /// An attempt to take the lock may fail, so every state is a valid final state.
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
