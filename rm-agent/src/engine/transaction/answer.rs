//! Tells the proxy how to answer a client whose statement the agent has run.
//!
//! The agent sends several statements for one of the client's. sqlx drops the warnings, the info
//! text and the column definitions of their responses, so the proxy keeps the packets of one.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
};

use parking_lot::Mutex;

/// How the client's answer differs from the last response that the proxy was told to keep.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Answer {
    /// The number of trailing columns that only the agent needs.
    pub added_columns: usize,
    /// The positions of the rows that SKIP LOCKED leaves out, because they are undecided.
    pub skipped_rows: BTreeSet<usize>,
    /// The row count, if the client's statement returns no rows.
    pub affected_rows: u64,
    /// The generated key, if the client's statement returns no rows.
    pub last_insert_id: u64,
}

/// What the agent and the proxy share while a client's statement runs.
#[derive(Debug)]
pub struct AnswerNotes {
    /// The client has asked to count the rows that a write finds, also if they do not change.
    pub(crate) counts_found_rows: bool,
    is_next: AtomicBool,
    added_values: AtomicUsize,
    pub(crate) answer: Mutex<Answer>,
}

impl AnswerNotes {
    pub(crate) fn new(counts_found_rows: bool) -> Self {
        Self {
            counts_found_rows,
            is_next: AtomicBool::new(false),
            added_values: AtomicUsize::new(0),
            answer: Mutex::default(),
        }
    }

    pub(crate) fn mark_next(&self, is_answer: bool) {
        self.is_next.store(is_answer, Ordering::Relaxed);
    }

    pub(crate) fn set_added_values(&self, count: usize) {
        self.added_values.store(count, Ordering::Relaxed);
    }

    /// How many uses of `VALUES()` the agent has added to the client's statement. MySQL warns about
    /// each use, and the client must see only the warnings about its own.
    pub fn added_values(&self) -> usize {
        self.added_values.load(Ordering::Relaxed)
    }

    /// Whether to keep the response to the query or execution that the agent has just sent.
    pub fn take_mark(&self) -> bool {
        self.is_next.swap(false, Ordering::Relaxed)
    }
}
