//! Records every row that the database ever had and every answer to a client, and checks them
//! against each other. The rows form a tree, because the log can continue differently after a loss.

use std::collections::{HashMap, HashSet};

use accede_log::rows::{Digest, Kind, Link, Row};

use super::machine::State;

struct Node {
    parent: Option<Digest>,
    kind: Kind,
    /// The state after this row.
    state: State,
}

/// What was acknowledged when a call began.
#[derive(Clone, Copy, Default)]
pub(super) struct Floor {
    /// How many asynchronous failovers there have been. No order is promised across one.
    rewinds: u64,
    length: u64,
}

/// The acknowledged entries that are not in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Losses {
    /// The log has a `RECOVERED` row in their place.
    pub(super) marked: usize,
    /// They were lost in one of the ways of [`Ledger::carried`].
    pub(super) unnoticeable: usize,
}

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) violations: Vec<String>,
    pub(super) floor: Floor,
    /// The numbers, in the order in which they were acknowledged.
    pub(super) acknowledged: Vec<u64>,
    /// The state of the backup that is being restored.
    pub(super) restored: State,
    rows: HashMap<Digest, Node>,
    /// The row of each number, and the state after it.
    numbers: HashMap<u64, (Digest, State)>,
    states: HashSet<State>,
    refused: HashSet<u64>,
    excused: HashSet<Digest>,
    /// The instance that led in each term.
    leaders: HashMap<u64, u64>,
    proposed: u64,
}

impl Ledger {
    pub(super) fn violation(&mut self, what: String) {
        self.violations.push(what);
    }

    pub(super) fn next_number(&mut self) -> u64 {
        self.proposed += 1;
        self.proposed
    }

    /// Records that the database inserted `row` as the successor of `after`, while its last row was
    /// `end`.
    pub(super) fn inserted(&mut self, end: Option<Link>, after: Option<Link>, row: &Row) {
        if end != after {
            self.violation(format!("row {} does not continue the log", row.idx));
        }
        if self.rows.contains_key(&row.chain) {
            return;
        }
        let parent = after.map(|link| link.chain);
        let mut state = parent.map_or(self.restored, |chain| self.rows[&chain].state);
        self.states.insert(state);
        if row.kind == Kind::RECOVERED {
            state = state.then(None);
            self.states.insert(state);
        }
        // Each entry is encoded as a tag, a length and its eight bytes.
        let entries = if row.kind == Kind::ENTRIES {
            row.body.as_chunks::<10>().0
        } else {
            &[]
        };
        for (index, [_, _, bytes @ ..]) in (row.idx..).zip(entries) {
            let number = u64::from_le_bytes(*bytes);
            state = state.then(Some((index, number)));
            self.states.insert(state);
            if self.numbers.insert(number, (row.chain, state)).is_some() {
                self.violation(format!("{number} is in two rows"));
            }
            self.check_refusal(number);
        }
        let kind = row.kind;
        self.rows.insert(
            row.chain,
            Node {
                parent,
                kind,
                state,
            },
        );
    }

    /// Records that a leader continued the log on another server. It cannot know of a lost takeover,
    /// and a late statement cannot know of anything that happened since it was sent.
    pub(super) fn carried(&mut self, row: Digest, is_late: bool) {
        let kept: HashSet<_> = self.ancestors(row).collect();
        let unknown = self
            .rows
            .iter()
            .filter(|(chain, node)| !kept.contains(*chain) && (is_late || node.kind == Kind::LEAD));
        self.excused.extend(unknown.map(|(chain, _)| *chain));
    }

    pub(super) fn rewound(&mut self) {
        self.floor = Floor {
            rewinds: self.floor.rewinds + 1,
            length: 0,
        };
    }

    pub(super) fn reached(&mut self, state: State) {
        if state != State::default() && !self.states.contains(&state) {
            self.violation(format!(
                "an instance has {state:?}, which is not in the log"
            ));
        }
    }

    pub(super) fn led(&mut self, id: u64, term: u64) {
        let other = self.leaders.insert(term, id).filter(|other| *other != id);
        // A takeover that a failover lost may be followed by another at the same index.
        if other.is_some() && self.floor.rewinds == 0 {
            self.violation(format!("two instances served in term {term}"));
        }
    }

    pub(super) fn refuse(&mut self, number: u64) {
        self.refused.insert(number);
        self.check_refusal(number);
    }

    fn check_refusal(&mut self, number: u64) {
        if self.refused.contains(&number) && self.numbers.contains_key(&number) {
            self.violation(format!("{number} is in the log, but was refused"));
        }
    }

    pub(super) fn acknowledge(&mut self, number: u64, state: State, before: Floor) {
        if self
            .numbers
            .get(&number)
            .is_none_or(|(_, logged)| *logged != state)
        {
            self.violation(format!("{number} got the response of another entry"));
        }
        self.read(state.length - 1, before);
        self.acknowledged.push(number);
        if before.rewinds == self.floor.rewinds {
            self.floor.length = self.floor.length.max(state.length);
        }
    }

    pub(super) fn read(&mut self, length: u64, before: Floor) {
        if before.rewinds == self.floor.rewinds && length < before.length {
            self.violation(format!("a call saw {length} of {} entries", before.length));
        }
    }

    pub(super) fn state_after(&self, row: Digest) -> State {
        self.rows[&row].state
    }

    /// The row and all rows before it, newest first.
    fn ancestors(&self, row: Digest) -> impl Iterator<Item = Digest> {
        std::iter::successors(Some(row), |chain| self.rows[chain].parent)
    }

    /// Counts what the log that ends with `end` has lost. A loss is a violation if no failover was
    /// asynchronous, or if the log continued as if nothing had happened.
    pub(super) fn losses(&mut self, end: Digest) -> Losses {
        let log: Vec<_> = self.ancestors(end).collect();
        let places: HashMap<_, _> = log.iter().copied().zip(0_usize..).collect();
        let mut losses = Losses::default();
        for number in self.acknowledged.clone() {
            let row = self.numbers[&number].0;
            let lost: Vec<_> = self
                .ancestors(row)
                .take_while(|row| !places.contains_key(row))
                .collect();
            let Some(first) = lost.last() else { continue };
            let fork = self.rows[first].parent.map(|row| places[&row]);
            let instead = fork.and_then(|place| Some(self.rows[&log[place.checked_sub(1)?]].kind));
            if self.floor.rewinds == 0 {
                self.violation(format!("{number} was acknowledged and is lost"));
            } else if instead == Some(Kind::RECOVERED) {
                losses.marked += 1;
            } else if lost.iter().any(|row| self.excused.contains(row)) {
                losses.unnoticeable += 1;
            } else {
                self.violation(format!("{number} is lost, and nothing marks the loss"));
            }
        }
        losses
    }
}
