//! Remembers the losses that a global transaction has yet to make up for.

use accede_writes::repeats::subject_of;

use super::Loss;
use crate::target::Targets;

/// What makes up for a loss.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Repeat {
    /// Committed writes to all of these tables, after a rollback as in optimistic locking.
    Writes(Targets),
    /// A statement on any of [these tables](accede_writes::repeats), after a conflict.
    Attempt(Vec<u64>),
}

/// The losses of one global transaction that nothing has repeated.
#[derive(Debug, Default)]
pub struct Unrepeated(Vec<Loss>);

impl Unrepeated {
    /// Adds a loss.
    pub fn add(&mut self, loss: Loss) {
        if !self.0.contains(&loss) {
            self.0.push(loss);
        }
    }

    /// Notes a statement of the transaction.
    pub fn note_statement(&mut self, sql: &[u8]) {
        if let Some(table) = self.first().and_then(|_| subject_of(sql)) {
            self.0.retain(|loss| match &loss.repeat {
                Some(Repeat::Attempt(tables)) => !tables.contains(&table),
                _ => true,
            });
        }
    }

    /// Notes a local transaction that has committed writes to these tables.
    pub fn note_commit(&mut self, written: &Targets) {
        self.0.retain_mut(|loss| match &mut loss.repeat {
            Some(Repeat::Writes(tables)) => {
                tables.retain(|table| !written.contains(table));
                !tables.is_empty()
            }
            _ => true,
        });
    }

    /// The oldest loss, because of which the transaction must not commit.
    #[must_use]
    pub fn first(&self) -> Option<&Loss> {
        self.0.first()
    }
}
