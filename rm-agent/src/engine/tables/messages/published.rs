//! Keeps the messages of one key in the order of their commits, on a database without deferred triggers.
//!
//! 1. A publishes "paid", which gets the id 1.
//! 2. B publishes "held", updates the order and commits.
//! 3. A updates the order and commits. Its message must now come last.
//!
//! So a transaction that has run a statement after a message gives its messages new ids before it commits.

use std::ops::Range;

use crate::engine::{dialect::Dialect, transaction::keywords::may_write};

/// The messages that a local transaction has written, if their ids may have to change.
#[derive(Debug, Default)]
pub(crate) struct Published {
    /// For each INSERT, its first id, and the places of its rows behind that.
    inserts: Vec<(u64, Range<u64>)>,
    has_later_statement: bool,
    /// A later statement may have written messages whose ids are unknown, and which must stay behind these.
    has_unknown_messages: bool,
}

impl Published {
    /// Follows an INSERT into the outbox.
    pub(crate) fn note<DB: Dialect>(&mut self, done: &DB::QueryResult) {
        if let Some(first) = DB::first_message_id(done) {
            self.note_rows(first, DB::rows_changed(done));
        }
    }

    pub(crate) fn note_rows(&mut self, first_id: u64, count: u64) {
        self.inserts.push((first_id, 0..count));
    }

    /// Precedes any other statement.
    pub(crate) fn note_statement(&mut self, sql: &str) {
        if !self.is_empty() {
            self.has_later_statement = true;
            self.has_unknown_messages |= sql.contains("accede_outbox") && may_write(sql);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.inserts.is_empty()
    }

    pub(crate) fn needs_new_ids(&self) -> bool {
        self.has_later_statement && !self.has_unknown_messages
    }

    /// Precedes the commit. After an error, the transaction must roll back.
    pub(crate) async fn renumber<DB: Dialect>(
        &mut self,
        connection: &mut DB::Connection,
    ) -> Result<(), sqlx::Error> {
        let published = std::mem::take(self);
        if !published.needs_new_ids() {
            return Ok(());
        }
        let rows = published.inserts.into_iter();
        let rows = rows.flat_map(|(first, places)| places.map(move |place| (first, place)));
        DB::renumber_messages(connection, rows.collect()).await
    }
}
