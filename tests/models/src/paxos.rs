//! Models Paxos and Gray and Lamport's Paxos Commit. Acceptors promise and accept, any node may
//! propose, and a value is decided once a majority has accepted it under one ballot number.
//!
//! Paxos decides one value. Paxos Commit decides one per participant: its vote, which the
//! participant proposes under ballot 0 without a prepare phase. A node that finds votes missing
//! proposes aborts for them. Messages stay in flight forever, and arrive at any time or never.

use std::fmt;

use crate::{
    explorer::{Model, Next},
    limits::{PAXOS_ACCEPTORS as ACCEPTORS, PAXOS_PARTIES as PARTIES},
    rules::{Outcome, Party},
};

const MAJORITY: usize = ACCEPTORS / 2 + 1;

/// Paxos or Paxos Commit.
pub(crate) struct Paxos {
    /// Whether this is Paxos Commit rather than plain Paxos.
    pub(crate) votes: bool,
    /// The number of ballots that proposers use, besides ballot 0.
    pub(crate) ballots: u8,
    /// Whether a promise leaves the accepted value alone. In the planted bug it overwrites that
    /// value, as many descriptions of Paxos suggest.
    pub(crate) promises_only: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Accepted {
    ballot: u8,
    value: Outcome,
}

/// One slot for each value to decide: plain Paxos uses one, and Paxos Commit one per participant.
type Values<T> = [Option<T>; PARTIES];

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Acceptor {
    promised: u8,
    accepted: Values<Accepted>,
}

/// The messages sent under one ballot number.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Ballot {
    begun: bool,
    promises: [Option<Values<Accepted>>; ACCEPTORS],
    proposed: Values<Outcome>,
    accepted_by: [u8; PARTIES],
}

#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct State {
    acceptors: [Acceptor; ACCEPTORS],
    ballots: Vec<Ballot>,
    learned: Values<Outcome>,
}

/// A state transition. Nodes and values are numbered from 0 here, and from 1 in traces. Ballot
/// numbers are printed unchanged.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    Vote(usize, Outcome),
    Prepare(u8),
    Promise(usize, u8),
    /// A value is proposed, based on the promises of the acceptors in this bit set.
    Propose(u8, u8),
    Accept(usize, u8, usize),
    Learn(usize, Outcome),
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Vote(p, vote) => write!(f, "participant {} proposes {vote:?} itself", p + 1),
            Self::Prepare(b) => write!(f, "a proposer requests promises for ballot {b}"),
            Self::Promise(a, b) => write!(f, "acceptor {} promises ballot {b}", a + 1),
            Self::Propose(b, who) => {
                let who: Vec<usize> = members(who).map(|a| a + 1).collect();
                write!(
                    f,
                    "with promises from acceptors {who:?}, a value is proposed in ballot {b}"
                )
            }
            Self::Accept(a, b, of) => {
                write!(
                    f,
                    "acceptor {} accepts value {} in ballot {b}",
                    a + 1,
                    of + 1
                )
            }
            Self::Learn(p, outcome) => write!(f, "party {} learns: {outcome:?}", p + 1),
        }
    }
}

/// Returns the acceptors in a bit set.
fn members(set: u8) -> impl Iterator<Item = usize> {
    (0..ACCEPTORS).filter(move |a| set & (1 << a) != 0)
}

impl Paxos {
    const fn values(&self) -> usize {
        if self.votes { PARTIES } else { 1 }
    }

    /// Returns the value that a proposer picks if no acceptor reports an accepted value.
    const fn own_value(&self, ballot: u8) -> Outcome {
        if self.votes || ballot.is_multiple_of(2) {
            Outcome::Aborted
        } else {
            Outcome::Committed
        }
    }

    fn proposals(&self, state: &State, number: u8, next: &mut Next<Self>) {
        let ballot = &state.ballots[usize::from(number)];
        next.add(state, Step::Prepare(number), |s| {
            s.ballots[usize::from(number)].begun = true
        });
        if ballot.proposed[0].is_some() {
            return;
        }
        for who in 1..1_u8 << ACCEPTORS {
            let promises: Option<Vec<_>> = members(who).map(|a| ballot.promises[a]).collect();
            let Some(promises) = promises.filter(|p| p.len() >= MAJORITY) else {
                continue;
            };
            next.add(state, Step::Propose(number, who), |s| {
                for of in 0..self.values() {
                    let newest = promises.iter().filter_map(|accepted| accepted[of]).max();
                    let value = newest.map_or(self.own_value(number), |accepted| accepted.value);
                    s.ballots[usize::from(number)].proposed[of] = Some(value);
                }
            });
        }
    }

    fn acceptor_steps(&self, state: &State, at: usize, number: u8, next: &mut Next<Self>) {
        let (acceptor, ballot) = (&state.acceptors[at], &state.ballots[usize::from(number)]);
        if ballot.begun && acceptor.promised < number {
            next.add(state, Step::Promise(at, number), |s| {
                let acceptor = &mut s.acceptors[at];
                acceptor.promised = number;
                s.ballots[usize::from(number)].promises[at] = Some(acceptor.accepted);
                if !self.promises_only {
                    let value = self.own_value(number);
                    acceptor.accepted[0] = Some(Accepted {
                        ballot: number,
                        value,
                    });
                }
            });
        }
        for of in 0..self.values() {
            let proposed = ballot.proposed[of].filter(|_| acceptor.promised <= number);
            if let Some(value) = proposed {
                next.add(state, Step::Accept(at, number, of), |s| {
                    s.acceptors[at].promised = number;
                    s.acceptors[at].accepted[of] = Some(Accepted {
                        ballot: number,
                        value,
                    });
                    s.ballots[usize::from(number)].accepted_by[of] |= 1 << at;
                });
            }
        }
    }

    /// Returns every decision that follows from the accepted values. More than one is a partial
    /// commit.
    fn decisions(&self, state: &State) -> impl Iterator<Item = Outcome> {
        let decided = |of: usize, value| {
            let mut ballots = state.ballots.iter();
            ballots.any(|b| {
                b.proposed[of] == Some(value) && b.accepted_by[of].count_ones() as usize >= MAJORITY
            })
        };
        let commit = (0..self.values()).all(|of| decided(of, Outcome::Committed));
        let abort = (0..self.values()).any(|of| decided(of, Outcome::Aborted));
        let commit = commit.then_some(Outcome::Committed);
        commit.into_iter().chain(abort.then_some(Outcome::Aborted))
    }
}

impl Model for Paxos {
    type State = State;
    type Step = Step;

    fn start(&self) -> State {
        State {
            acceptors: Default::default(),
            ballots: vec![Ballot::default(); usize::from(self.ballots) + 1],
            learned: Default::default(),
        }
    }

    fn steps(&self, state: &State, next: &mut Next<Self>) {
        for p in 0..PARTIES {
            for vote in [Outcome::Committed, Outcome::Aborted] {
                if self.votes && state.ballots[0].proposed[p].is_none() {
                    next.add(state, Step::Vote(p, vote), |s| {
                        s.ballots[0].proposed[p] = Some(vote)
                    });
                }
            }
            for outcome in self.decisions(state).filter(|_| state.learned[p].is_none()) {
                next.add(state, Step::Learn(p, outcome), |s| {
                    s.learned[p] = Some(outcome)
                });
            }
        }
        for number in 0..=self.ballots {
            if number > 0 {
                self.proposals(state, number, next);
            }
            for at in 0..ACCEPTORS {
                self.acceptor_steps(state, at, number, next);
            }
        }
    }

    fn parties(&self, state: &State) -> Vec<Party> {
        let voted_yes = |p: usize| state.ballots[0].proposed[p] == Some(Outcome::Committed);
        let party = |p| Party {
            decided: state.learned[p],
            voted_yes: !self.votes || voted_yes(p),
        };
        (0..PARTIES).map(party).collect()
    }

    fn has_ended(&self, state: &State) -> bool {
        state.learned.iter().all(Option::is_some)
    }

    /// Treats states that differ only by swapping the first two acceptors as equal. Those two stay
    /// up, so they are interchangeable.
    fn canonical(&self, state: &State) -> State {
        let mut swapped = state.clone();
        swapped.acceptors.swap(0, 1);
        for ballot in &mut swapped.ballots {
            ballot.promises.swap(0, 1);
            for by in &mut ballot.accepted_by {
                *by = *by & 4 | (*by & 1) << 1 | (*by & 2) >> 1;
            }
        }
        let key = |s: &State| {
            let sent = s.ballots.iter().map(|b| (b.promises, b.accepted_by));
            (s.acceptors, sent.collect::<Vec<_>>())
        };
        if key(&swapped) < key(state) {
            swapped
        } else {
            state.clone()
        }
    }

    /// Whether the termination check may assume that this step eventually happens. The protocol
    /// must finish even if the last acceptor is down and no further participant votes.
    fn is_fair_step(&self, _: &State, step: Step) -> bool {
        match step {
            Step::Vote(..) => false,
            Step::Promise(at, _) | Step::Accept(at, ..) => at < MAJORITY,
            Step::Prepare(_) | Step::Propose(..) | Step::Learn(..) => true,
        }
    }

    fn describe(&self, state: &State) -> String {
        format!("learned: {:?}", state.learned)
    }
}
