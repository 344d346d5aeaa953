//! Notices a local transaction that has written, and that is still open when a younger global
//! transaction commits.
//!
//! The local one could then fail on its own, as when a handler saves an order, takes stock in a
//! global transaction, and then meets an error. Only work of the same task and the same request or
//! job counts, and none that has chosen [`local`](super::local).

use std::{
    collections::{HashMap, hash_map::Entry},
    sync::LazyLock,
};

use parking_lot::Mutex;
use tokio::task;

use super::{
    Violation,
    part::{Part, Written, next_number},
    stored,
};

/// A task, and the number of the request or job that it runs.
type Owner = (Option<task::Id>, u64);

/// When each owner's open local transactions with writes began.
static OPEN: LazyLock<Mutex<HashMap<Owner, Vec<u64>>>> = LazyLock::new(Mutex::default);

/// Where and when a local or a global transaction began.
#[derive(Clone, Copy, Debug)]
pub struct Beginning {
    owner: Owner,
    number: u64,
}

impl Beginning {
    /// Returns `None` inside a global transaction, and in `local`.
    #[must_use]
    pub fn now() -> Option<Self> {
        let request = match stored() {
            Some(context) if context.is_inside() || context.part == 0 => return None,
            Some(context) => context.part,
            None => 0,
        };
        Some(Self {
            owner: (task::try_id(), request),
            number: next_number(),
        })
    }

    /// Notes that this local transaction has changed rows, until the result is dropped.
    #[must_use]
    pub fn note_write(self) -> OpenWrite {
        OPEN.lock().entry(self.owner).or_default().push(self.number);
        OpenWrite(self)
    }

    /// Precedes the commit of this global transaction, and reports a violation to its part.
    pub fn check_commit(self, part: &Part) {
        let is_older = |number: &u64| *number < self.number;
        let open = OPEN.lock().get(&self.owner).cloned().unwrap_or_default();
        if open.iter().any(is_older) && part.written() != Written::No {
            let what =
                "an older local transaction has written, and could still fail after the commit";
            part.context()
                .note_violation(Violation::OlderWrite, what.to_owned());
        }
    }
}

/// An open local transaction that has written.
#[derive(Debug)]
pub struct OpenWrite(Beginning);

impl Drop for OpenWrite {
    fn drop(&mut self) {
        if let Entry::Occupied(mut open) = OPEN.lock().entry(self.0.owner) {
            open.get_mut().retain(|number| *number != self.0.number);
            if open.get().is_empty() {
                open.remove();
            }
        }
    }
}
