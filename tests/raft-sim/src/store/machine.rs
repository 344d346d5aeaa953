//! The state machine of the simulated store. A failover can fork the log, which a single shared
//! list cannot express, so this one keeps a hash of its list, and the ledger knows every branch.

use std::{
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use accede_log::StateMachine;
use parking_lot::Mutex;

use super::database::Database;

pub(super) const SNAPSHOT_BYTES: usize = 16;
/// Applying this number panics.
pub(super) const POISON: u64 = u64::MAX;

/// Stands for the list of everything that was applied, with the indexes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct State {
    pub(super) length: u64,
    hash: u64,
}

impl State {
    /// The state after an entry with its index, or after a call of `skip_lost`.
    pub(super) fn then(self, entry: Option<(u64, u64)>) -> Self {
        let mut hasher = DefaultHasher::new();
        (self, entry).hash(&mut hasher);
        Self {
            length: self.length + 1,
            hash: hasher.finish(),
        }
    }
}

#[derive(Clone)]
pub(super) struct Machine {
    pub(super) state: Arc<Mutex<State>>,
    pub(super) fails_snapshots: Arc<AtomicBool>,
    index: u64,
    database: Database,
}

impl Machine {
    pub(super) fn new(database: &Database) -> Self {
        Self {
            state: Arc::default(),
            fails_snapshots: Arc::default(),
            index: 0,
            database: Arc::clone(database),
        }
    }

    fn change(&self, to: impl FnOnce(State) -> State) -> State {
        let mut state = self.state.lock();
        *state = to(*state);
        self.database.lock().ledger.reached(*state);
        *state
    }
}

impl StateMachine for Machine {
    type Response = State;

    fn apply(&mut self, index: u64, entry: &[u8]) -> State {
        let number = u64::from_le_bytes(entry.try_into().unwrap());
        assert_ne!(number, POISON, "this panic is intended");
        if std::mem::replace(&mut self.index, index) >= index {
            self.database
                .lock()
                .ledger
                .violation(format!("the index went back to {index}"));
        }
        self.change(|state| state.then(Some((index, number))))
    }

    fn snapshot(&self) -> Vec<u8> {
        assert!(
            !self.fails_snapshots.load(Relaxed),
            "this panic is intended"
        );
        let state = *self.state.lock();
        [state.length, state.hash].map(u64::to_le_bytes).concat()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
        let &[length, hash] = snapshot.as_chunks().0 else {
            return Err("not a state".to_owned());
        };
        let [length, hash] = [length, hash].map(u64::from_le_bytes);
        self.change(|_| State { length, hash });
        Ok(())
    }

    fn skip_lost(&mut self, _wall_ms: u64) {
        self.change(|state| state.then(None));
    }
}
