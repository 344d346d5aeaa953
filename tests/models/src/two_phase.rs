//! Models two-phase commit. One coordinator decides when all have voted. Participants that time out
//! query the coordinator and each other.
//!
//! Messages can be late, lost or duplicated. A sender can be asked to resend, so a message stays in
//! flight until all in-flight messages are lost together. Losing only some needs no separate step:
//! a message that is delayed forever has the same effect, and extra messages only help the protocol
//! finish.

use std::fmt;

use crate::{
    explorer::{Model, Next},
    limits,
    rules::{Outcome, Party},
};

/// Two-phase commit with presumed abort and cooperative termination.
pub(crate) struct TwoPhase {
    /// Whether a crashed coordinator eventually restarts. If not, its crash is the only fault.
    pub(crate) restarts: bool,
}

#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct State {
    coordinator: Coordinator,
    participants: Vec<Participant>,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct Coordinator {
    is_up: bool,
    /// Whether the coordinator is counting votes. It stops permanently when it crashes.
    counts: bool,
    /// The decision, which survives crashes.
    decided: Option<Outcome>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Participant {
    is_up: bool,
    /// The participant's phase, which survives crashes.
    phase: Phase,
    /// Whether a vote request is in flight to the participant.
    asked: bool,
    /// Whether the participant's yes vote is in flight.
    yes: bool,
    /// The decision that is in flight to the participant, if any.
    decision_in_flight: Option<Outcome>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Phase {
    Working,
    VotedYes,
    Decided(Outcome),
}

/// A state transition. Participants are numbered from 0 here, and from 1 in traces.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    VoteYes(usize),
    AbortAlone(usize),
    RepeatYes(usize),
    Decide(Outcome),
    Broadcast,
    /// The first participant asks the second for the decision.
    AskPeer(usize, usize),
    ReceiveDecision(usize),
    LoseMessages,
    CrashCoordinator,
    RestartCoordinator,
    Crash(usize),
    Restart(usize),
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::VoteYes(p) => write!(f, "participant {} is asked and votes yes", p + 1),
            Self::AbortAlone(p) => write!(f, "participant {} has not voted and aborts", p + 1),
            Self::RepeatYes(p) => write!(
                f,
                "participant {} times out and resends its yes vote",
                p + 1
            ),
            Self::Decide(Outcome::Committed) => {
                f.write_str("the coordinator has all yes votes and decides to commit")
            }
            Self::Decide(Outcome::Aborted) => f.write_str("the coordinator decides to abort"),
            Self::Broadcast => f.write_str("the coordinator broadcasts its decision"),
            Self::AskPeer(p, q) => write!(f, "participant {} asks participant {}", p + 1, q + 1),
            Self::ReceiveDecision(p) => write!(f, "participant {} receives the decision", p + 1),
            Self::LoseMessages => f.write_str("all in-flight messages are lost"),
            Self::CrashCoordinator => f.write_str("the coordinator crashes"),
            Self::RestartCoordinator => f.write_str("the coordinator restarts"),
            Self::Crash(p) => write!(f, "participant {} crashes", p + 1),
            Self::Restart(p) => write!(f, "participant {} restarts", p + 1),
        }
    }
}

impl Participant {
    fn decide(&mut self, outcome: Outcome) {
        (self.phase, self.asked, self.decision_in_flight) = (Phase::Decided(outcome), false, None);
    }

    fn is_open(&self) -> bool {
        !matches!(self.phase, Phase::Decided(_))
    }
}

impl TwoPhase {
    fn coordinator_steps(state: &State, next: &mut Next<Self>) {
        let c = &state.coordinator;
        if !c.is_up {
            next.add(state, Step::RestartCoordinator, |s| {
                s.coordinator.is_up = true
            });
            return;
        }
        next.add(state, Step::CrashCoordinator, |s| {
            (s.coordinator.is_up, s.coordinator.counts) = (false, false);
        });
        let decide = |outcome| move |s: &mut State| s.coordinator.decided = Some(outcome);
        match c.decided {
            None => {
                let step = Step::Decide(Outcome::Aborted);
                next.add(state, step, decide(Outcome::Aborted));
                if c.counts && state.participants.iter().all(|p| p.yes) {
                    let step = Step::Decide(Outcome::Committed);
                    next.add(state, step, decide(Outcome::Committed));
                }
            }
            Some(outcome) => next.add(state, Step::Broadcast, |s| {
                for p in s.participants.iter_mut().filter(|p| p.is_open()) {
                    p.decision_in_flight = Some(outcome);
                }
            }),
        }
    }

    fn participant_steps(&self, state: &State, at: usize, next: &mut Next<Self>) {
        let p = &state.participants[at];
        if !p.is_up {
            next.add(state, Step::Restart(at), |s| {
                s.participants[at].is_up = true
            });
            return;
        }
        if !p.is_open() {
            // A participant that has decided only answers queries. Its crash is not modeled, since
            // that would look like a delayed response.
            return;
        }
        if self.restarts {
            next.add(state, Step::Crash(at), |s| s.participants[at].is_up = false);
        }
        if let Some(outcome) = p.decision_in_flight {
            next.add(state, Step::ReceiveDecision(at), |s| {
                s.participants[at].decide(outcome)
            });
        }
        if p.phase == Phase::Working {
            next.add(state, Step::AbortAlone(at), |s| {
                s.participants[at].decide(Outcome::Aborted)
            });
            if p.asked {
                next.add(state, Step::VoteYes(at), |s| {
                    let p = &mut s.participants[at];
                    (p.phase, p.asked, p.yes) = (Phase::VotedYes, false, true);
                });
            }
            return;
        }
        next.add(state, Step::RepeatYes(at), |s| {
            s.participants[at].yes = true
        });
        for (peer, q) in state.participants.iter().enumerate() {
            if peer != at && q.is_up && q.phase != Phase::VotedYes {
                next.add(state, Step::AskPeer(at, peer), |s| ask_peer(s, at, peer));
            }
        }
    }
}

/// Participant `at` asks `peer` for the decision. A peer that has not voted aborts, so that it can
/// give an answer.
fn ask_peer(state: &mut State, at: usize, peer: usize) {
    let q = &mut state.participants[peer];
    if q.phase == Phase::Working {
        q.decide(Outcome::Aborted);
    }
    if let Phase::Decided(outcome) = q.phase {
        state.participants[at].decision_in_flight = Some(outcome);
    }
}

impl Model for TwoPhase {
    type State = State;
    type Step = Step;

    fn start(&self) -> State {
        let participant = Participant {
            is_up: true,
            phase: Phase::Working,
            asked: true,
            yes: false,
            decision_in_flight: None,
        };
        State {
            coordinator: Coordinator {
                is_up: true,
                counts: true,
                decided: None,
            },
            participants: vec![participant; limits::PARTICIPANTS],
        }
    }

    fn steps(&self, state: &State, next: &mut Next<Self>) {
        for at in 0..state.participants.len() {
            self.participant_steps(state, at, next);
        }
        Self::coordinator_steps(state, next);
        if self.restarts {
            next.add(state, Step::LoseMessages, |s| {
                for p in &mut s.participants {
                    (p.asked, p.yes, p.decision_in_flight) = (false, false, None);
                }
            });
        }
    }

    fn parties(&self, state: &State) -> Vec<Party> {
        let mut parties = vec![Party {
            decided: state.coordinator.decided,
            voted_yes: true,
        }];
        parties.extend(state.participants.iter().map(|p| Party {
            decided: match p.phase {
                Phase::Decided(outcome) => Some(outcome),
                Phase::Working | Phase::VotedYes => None,
            },
            voted_yes: p.phase != Phase::Working,
        }));
        parties
    }

    fn canonical(&self, state: &State) -> State {
        let mut state = state.clone();
        state.participants.sort();
        state
    }

    fn has_ended(&self, state: &State) -> bool {
        let mut participants = state.participants.iter();
        participants.all(|p| !p.is_up || !p.is_open())
    }

    fn is_fair_step(&self, _: &State, step: Step) -> bool {
        match step {
            Step::LoseMessages | Step::CrashCoordinator | Step::Crash(_) | Step::Restart(_) => {
                false
            }
            Step::RestartCoordinator => self.restarts,
            Step::VoteYes(_)
            | Step::AbortAlone(_)
            | Step::RepeatYes(_)
            | Step::Decide(_)
            | Step::Broadcast
            | Step::AskPeer(..)
            | Step::ReceiveDecision(_) => true,
        }
    }

    fn describe(&self, state: &State) -> String {
        let mut text = String::from("coordinator ");
        text += match (state.coordinator.is_up, state.coordinator.decided) {
            (false, _) => "down",
            (true, None) => "undecided",
            (true, Some(Outcome::Committed)) => "committed",
            (true, Some(Outcome::Aborted)) => "aborted",
        };
        for (at, p) in state.participants.iter().enumerate() {
            text += &format!("; participant {} ", at + 1);
            text += match p.phase {
                Phase::Working => "has not voted",
                Phase::VotedYes => "has voted yes",
                Phase::Decided(Outcome::Committed) => "committed",
                Phase::Decided(Outcome::Aborted) => "aborted",
            };
            if !p.is_up {
                text += ", down";
            }
        }
        text
    }
}
