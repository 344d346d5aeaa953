//! Explores a model breadth-first, visiting each state once, so that every violation comes with a
//! shortest trace.
//!
//! Only a 64-bit fingerprint of each visited state is kept. Among a million states, the probability
//! of a collision is below one in ten million.

use std::{
    collections::{BTreeMap, HashMap, hash_map::Entry},
    fmt::Display,
    hash::{BuildHasher, Hash},
};

use foldhash::quality::FixedState;

use crate::rules::{self, Finding, Party};

/// A protocol and its faults, as a state machine to explore.
pub(crate) trait Model {
    /// The state of all nodes and all messages in flight, as plain data.
    type State: Clone + Eq + Hash;
    /// A transition between two states. It is displayed as one line of a trace.
    type Step: Copy + Eq + Display;

    fn start(&self) -> Self::State;

    /// Adds every step that is possible in this state to `next`.
    fn steps(&self, state: &Self::State, next: &mut Next<Self>);

    /// Returns the vote and outcome of each node that takes part in the decision, in a fixed order.
    fn parties(&self, state: &Self::State) -> Vec<Party>;

    /// Maps states that differ only in the numbering of nodes to one form. The search continues
    /// from the original state, so that node numbers stay consistent within a trace.
    fn canonical(&self, state: &Self::State) -> Self::State {
        state.clone()
    }

    /// Whether the state is one that the protocol rules out, such as an impossible message.
    fn contradicts(&self, _: &Self::State) -> bool {
        false
    }

    /// Whether every node that is expected to decide has decided.
    fn has_ended(&self, state: &Self::State) -> bool;

    /// Whether the step is eventually taken once faults stop.
    fn is_fair_step(&self, state: &Self::State, step: Self::Step) -> bool;

    /// Describes a state in one line, for the end of a trace.
    fn describe(&self, state: &Self::State) -> String;
}

/// The steps that are possible in a state, each with the resulting state.
pub(crate) struct Next<M: Model + ?Sized>(Vec<(M::Step, M::State)>);

impl<M: Model + ?Sized> Next<M> {
    /// Adds `step`, whose resulting state is `from` with `change` applied, unless it changes
    /// nothing.
    pub(crate) fn add(
        &mut self,
        from: &M::State,
        step: M::Step,
        change: impl FnOnce(&mut M::State),
    ) {
        let mut state = from.clone();
        change(&mut state);
        if state != *from {
            self.0.push((step, state));
        }
    }
}

/// The result of a search.
pub(crate) struct Explored {
    /// The number of distinct states visited.
    pub(crate) states: usize,
    /// The number of steps on the shortest path to the deepest state.
    pub(crate) depth: usize,
    /// Whether the search finished within the state limit. Stopping early because one participant
    /// commits while another aborts counts as finished.
    pub(crate) whole: bool,
    pub(crate) worst: Option<Counterexample>,
}

/// A violation, and the steps that lead to it.
pub(crate) struct Counterexample {
    pub(crate) finding: Finding,
    pub(crate) steps: Vec<String>,
    /// A description of the final state.
    pub(crate) end: String,
}

/// Explores all states of a model, and gives up after `limit` states.
pub(crate) fn explore<M: Model>(model: &M, limit: usize) -> Explored {
    let mut search = Search {
        model,
        ids: HashMap::default(),
        reached: Vec::new(),
        ended: Vec::new(),
        fair_edges: Vec::new(),
        found: BTreeMap::new(),
    };
    let start = model.start();
    search.visit(&start, None);
    let (mut layer, mut depth) = (vec![(0, start)], 0);
    let whole = loop {
        layer = search.expand(&layer);
        depth += usize::from(!layer.is_empty());
        let fits = search.reached.len() <= limit;
        if layer.is_empty() || !fits || search.found.contains_key(&Finding::Tear) {
            break fits;
        }
    };
    if layer.is_empty() {
        search.find_blocked_state();
    }
    let worst = search.found.first_key_value();
    Explored {
        states: search.reached.len(),
        depth,
        whole,
        worst: worst.map(|(finding, (id, last))| search.counterexample(*finding, *id, *last)),
    }
}

/// A search in progress. States are numbered in the order in which they are first visited.
struct Search<'a, M: Model> {
    model: &'a M,
    ids: HashMap<u64, u32, FixedState>,
    /// For each state, the predecessor and the step by which it was first reached.
    reached: Vec<Option<(u32, M::Step)>>,
    ended: Vec<bool>,
    /// The transitions that are eventually taken once faults stop, as (to, from).
    fair_edges: Vec<(u32, u32)>,
    /// For each kind of violation, the state closest to the start that shows it, and the offending
    /// step if a step is at fault.
    found: BTreeMap<Finding, (u32, Option<M::Step>)>,
}

impl<M: Model> Search<'_, M> {
    /// Visits a state. Returns its number, and whether it is new.
    fn visit(&mut self, state: &M::State, from: Option<(u32, M::Step)>) -> (u32, bool) {
        let fingerprint = FixedState::default().hash_one(self.model.canonical(state));
        match self.ids.entry(fingerprint) {
            Entry::Occupied(known) => (*known.get(), false),
            Entry::Vacant(new) => {
                let id = u32::try_from(self.reached.len()).expect("searches are limited");
                new.insert(id);
                self.reached.push(from);
                self.ended.push(self.model.has_ended(state));
                (id, true)
            }
        }
    }

    /// Returns the unvisited states that are one step away from this layer of the breadth-first
    /// search.
    fn expand(&mut self, layer: &[(u32, M::State)]) -> Vec<(u32, M::State)> {
        let mut further = Vec::new();
        let mut next = Next(Vec::new());
        for (id, state) in layer {
            let before = self.model.parties(state);
            self.model.steps(state, &mut next);
            for (step, state_after) in next.0.drain(..) {
                let (to, is_new) = self.visit(&state_after, Some((*id, step)));
                if self.model.is_fair_step(state, step) {
                    self.fair_edges.push((to, *id));
                }
                let after = self.model.parties(&state_after);
                if rules::reverses(&before, &after) {
                    let reversal = (*id, Some(step));
                    self.found.entry(Finding::Reversal).or_insert(reversal);
                }
                if is_new {
                    self.check_state(&state_after, &after, to);
                    further.push((to, state_after));
                }
            }
        }
        further
    }

    fn check_state(&mut self, state: &M::State, parties: &[Party], id: u32) {
        if let Some(finding) = rules::broken(parties) {
            self.found.entry(finding).or_insert((id, None));
        }
        if self.model.contradicts(state) {
            let entry = self.found.entry(Finding::Contradiction);
            entry.or_insert((id, None));
        }
    }

    /// Finds the nearest state from which no fault-free steps lead to termination.
    ///
    /// If such steps lead to termination from every state, then every run terminates, provided that
    /// faults stop and that every step that is enabled infinitely often is eventually taken.
    fn find_blocked_state(&mut self) {
        self.fair_edges.sort_unstable();
        let mut can_end = self.ended.clone();
        let mut open: Vec<u32> = (0..)
            .zip(&can_end)
            .filter_map(|(id, e)| e.then_some(id))
            .collect();
        while let Some(to) = open.pop() {
            let first = self.fair_edges.partition_point(|edge| edge.0 < to);
            for (_, from) in self.fair_edges[first..]
                .iter()
                .take_while(|edge| edge.0 == to)
            {
                if !std::mem::replace(&mut can_end[*from as usize], true) {
                    open.push(*from);
                }
            }
        }
        if let Some((id, _)) = (0..).zip(&can_end).find(|(_, can)| !**can) {
            self.found.insert(Finding::Blocked, (id, None));
        }
    }

    /// Replays the path to a state to build its trace.
    fn counterexample(&self, finding: Finding, id: u32, last: Option<M::Step>) -> Counterexample {
        let (mut path, mut at) = (Vec::from_iter(last), id);
        while let Some((from, step)) = self.reached[at as usize] {
            path.push(step);
            at = from;
        }
        path.reverse();
        let mut state = self.model.start();
        for step in &path {
            let mut next = Next(Vec::new());
            self.model.steps(&state, &mut next);
            let taken = next.0.into_iter().find(|(possible, _)| possible == step);
            state = taken.expect("the search took this step from this state").1;
        }
        Counterexample {
            finding,
            steps: path.iter().map(ToString::to_string).collect(),
            end: self.model.describe(&state),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Explored, Finding, Model, Next, explore};
    use crate::rules::{Outcome, Party};

    /// A model of two parties that eventually decide. Most variants have a flaw.
    #[derive(Clone, Copy, PartialEq, Eq)]
    enum Toy {
        /// Each party follows the other's decision.
        Agrees,
        /// Each party decides independently.
        Disagrees,
        /// The second party never decides.
        Waits,
        /// The first party can revoke its decision.
        Reverses,
        /// A party commits before the other has voted yes.
        CommitsEarly,
        /// A counter grows forever, so the state space is infinite.
        Grows,
        /// The model reports a contradiction once both parties have decided.
        Contradicts,
    }

    type State = ([Option<Outcome>; 2], u32);

    impl Toy {
        fn may_decide(self, state: &State, at: usize, outcome: Outcome) -> bool {
            let other = state.0[1 - at];
            let agrees = other.is_none_or(|other| other == outcome) || self == Self::Disagrees;
            let waits = self == Self::Waits && at == 1;
            state.0[at].is_none() && agrees && !waits
        }
    }

    impl Model for Toy {
        type State = State;
        type Step = char;

        fn start(&self) -> State {
            ([None; 2], 0)
        }

        fn steps(&self, state: &State, next: &mut Next<Self>) {
            let decisions = [
                ('c', 0, Outcome::Committed),
                ('a', 0, Outcome::Aborted),
                ('C', 1, Outcome::Committed),
                ('A', 1, Outcome::Aborted),
            ];
            for (step, at, outcome) in decisions {
                if self.may_decide(state, at, outcome) {
                    next.add(state, step, |s| s.0[at] = Some(outcome));
                }
            }
            if *self == Self::Reverses {
                next.add(state, 'r', |s| s.0[0] = None);
            }
            if *self == Self::Grows {
                next.add(state, '+', |s| s.1 += 1);
            }
        }

        fn parties(&self, state: &State) -> Vec<Party> {
            let voted_yes = |at: usize| *self != Self::CommitsEarly || state.0[at].is_some();
            let party = |at: usize| Party {
                decided: state.0[at],
                voted_yes: voted_yes(at),
            };
            vec![party(0), party(1)]
        }

        fn contradicts(&self, state: &State) -> bool {
            *self == Self::Contradicts && state.0[0].is_some() && state.0[1].is_some()
        }

        fn has_ended(&self, state: &State) -> bool {
            state.0.iter().all(Option::is_some)
        }

        fn is_fair_step(&self, _: &State, step: char) -> bool {
            step != 'r'
        }

        fn describe(&self, state: &State) -> String {
            format!("{:?}", state.0)
        }
    }

    fn found(toy: Toy) -> (Option<Finding>, String, Explored) {
        let mut explored = explore(&toy, 100);
        let counterexample = explored.worst.take();
        let steps = counterexample.as_ref().map(|s| s.steps.concat());
        (
            counterexample.map(|s| s.finding),
            steps.unwrap_or_default(),
            explored,
        )
    }

    #[test]
    fn correct_model_has_no_violation() {
        let (finding, _, explored) = found(Toy::Agrees);
        assert_eq!(finding, None);
        // Seven states: the initial one, four in which only one party has committed or aborted, and
        // two in which both have.
        assert_eq!(
            (explored.states, explored.depth, explored.whole),
            (7, 2, true)
        );
    }

    #[test]
    fn each_flaw_is_found_with_a_shortest_trace() {
        for (toy, finding, steps) in [
            (Toy::Disagrees, Finding::Tear, "cA"),
            (Toy::Waits, Finding::Blocked, ""),
            (Toy::Reverses, Finding::Reversal, "cr"),
            (Toy::CommitsEarly, Finding::UnvotedCommit, "c"),
            (Toy::Contradicts, Finding::Contradiction, "cC"),
        ] {
            let (worst, counterexample, explored) = found(toy);
            assert_eq!(worst, Some(finding));
            assert!(explored.whole);
            assert_eq!(counterexample, steps, "{finding:?}");
        }
    }

    #[test]
    fn search_over_the_state_limit_is_incomplete() {
        let (finding, _, explored) = found(Toy::Grows);
        assert_eq!(finding, None);
        assert!(!explored.whole && explored.states > 100);
    }
}
