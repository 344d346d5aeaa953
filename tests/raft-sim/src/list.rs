//! The test state machine: a list to which entries append numbers. It must be equal on all
//! replicas.

use std::{sync::Arc, time::Duration};

use accede_log::StateMachine;
use parking_lot::{Condvar, Mutex};

/// The observations of all replicas and clients, used to check consistency.
#[derive(Default)]
pub(crate) struct History {
    /// The longest list that any replica has had.
    pub(crate) numbers: Vec<u64>,
    /// The greatest list length that was acknowledged to a client.
    pub(crate) acknowledged: usize,
    pub(crate) violations: Vec<String>,
    /// How long taking a snapshot blocks its thread, in real time.
    pub(crate) snapshot_takes: Duration,
}

#[derive(Clone)]
pub(crate) struct List {
    pub(crate) numbers: Arc<Mutex<Vec<u64>>>,
    history: Arc<Mutex<History>>,
}

impl List {
    pub(crate) fn new(history: &Arc<Mutex<History>>) -> Self {
        Self {
            numbers: Arc::default(),
            history: Arc::clone(history),
        }
    }
}

impl StateMachine for List {
    /// The length of the list after the entry is applied.
    type Response = usize;

    fn apply(&mut self, index: u64, entry: &[u8]) -> usize {
        let number = u64::from_le_bytes(*entry.first_chunk().unwrap());
        let (mut numbers, mut history) = (self.numbers.lock(), self.history.lock());
        match history.numbers.get(numbers.len()).copied() {
            None => history.numbers.push(number),
            Some(other) if other == number => {}
            Some(other) => history
                .violations
                .push(format!("entry {index} is {number} here, {other} elsewhere")),
        }
        numbers.push(number);
        numbers.len()
    }

    fn snapshot(&self) -> Vec<u8> {
        let mut history = self.history.lock();
        let time = history.snapshot_takes;
        Condvar::new().wait_for(&mut history, time);
        drop(history);
        self.numbers
            .lock()
            .iter()
            .flat_map(|number| number.to_le_bytes())
            .collect()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
        let numbers = snapshot.as_chunks().0.iter().copied();
        *self.numbers.lock() = numbers.map(u64::from_le_bytes).collect();
        Ok(())
    }
}
