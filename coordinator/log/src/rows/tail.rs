//! The newest rows that an instance knows, and their comparison with the database.

use std::collections::VecDeque;

use super::connection::Connection;
use super::format::{Link, Row};
use super::limits::READ_ROWS;
use super::tables::Append;
use super::trouble::Trouble;

/// More rows than a log ever has.
const ALL_ROWS: usize = i32::MAX as usize;

/// What the database has after an instance's last row.
pub(super) enum Next {
    /// The verified successors, and whether they reach the end of the log.
    Rows(Vec<Row>, bool),
    /// The last row has been trimmed, so the instance needs a snapshot.
    Trimmed,
    /// The database has lost rows that the instance remembers: those after this one.
    Missing(Link),
}

/// Consecutive rows, at least one. The oldest may lack its body, and is never written again.
pub(super) struct Tail {
    rows: VecDeque<Row>,
    bytes: usize,
    most_bytes: usize,
    /// How many rows the next read asks for. It shrinks after a failure, so that a run of large
    /// rows cannot time out forever.
    batch: usize,
    has_diverged: bool,
}

fn memory(row: &Row) -> usize {
    size_of::<Row>() + row.body.len()
}

impl Tail {
    pub(super) fn new(first: Row, most_bytes: usize) -> Self {
        Self {
            bytes: memory(&first),
            rows: [first].into(),
            most_bytes,
            batch: READ_ROWS,
            has_diverged: false,
        }
    }

    pub(super) fn last(&self) -> &Row {
        self.rows.back().expect("a tail is never empty")
    }

    pub(super) fn push(&mut self, row: Row) {
        while self.bytes > self.most_bytes && self.rows.len() > 1 {
            self.bytes -= self.rows.pop_front().as_ref().map_or(0, memory);
        }
        self.bytes += memory(&row);
        self.rows.push_back(row);
    }

    fn position(&self, link: Link) -> Option<usize> {
        let at = self.rows.binary_search_by_key(&link.idx, |row| row.idx);
        at.ok().filter(|at| self.rows[*at].chain == link.chain)
    }

    /// Reads what follows the last row. The reads may be out of date, so no result is final, and
    /// none of them lets an instance acknowledge anything.
    pub(super) async fn next(&mut self, database: &mut Connection) -> Result<Next, Trouble> {
        let (last, most) = (self.last().clone(), self.batch);
        self.batch = (most / 2).max(2);
        let mut rows = database.run(|db| db.read(last.idx, most)).await?;
        self.batch = (most * 2).min(READ_ROWS);
        if rows.first().is_some_and(|row| row.link() == last.link()) {
            self.has_diverged = false;
            let is_end = rows.len() < most;
            rows[0] = last;
            if let Some(pair) = rows.windows(2).find(|two| !two[0].is_followed_by(&two[1])) {
                let idx = pair[1].idx;
                return Err(Trouble::damaged(format!(
                    "row {idx} of accede_log does not match"
                )));
            }
            rows.remove(0);
            return Ok(Next::Rows(rows, is_end));
        }
        if rows.is_empty() {
            return self.compare(database.run(|db| db.last()).await?);
        }
        // Once the row that shows the difference is trimmed, a divergence looks like a trim.
        if self.has_diverged {
            return Err(Trouble::Diverged);
        }
        let before = database.run(|db| db.batch_end(None, last.idx + 1, ALL_ROWS));
        let Some(idx) = before.await? else {
            return Ok(Next::Trimmed);
        };
        // Two reads may show different times, so the proof is a single row in place of the last one.
        let found = database.run(|db| db.read(idx, 1)).await?.pop();
        self.has_diverged = found.is_some_and(|row| {
            (row.idx..=row.last_index()).contains(&last.idx) && row.link() != last.link()
        });
        if self.has_diverged {
            Err(Trouble::Diverged)
        } else {
            Ok(Next::Rows(Vec::new(), false))
        }
    }

    /// Compares the database's last row with the remembered rows.
    pub(super) fn compare(&self, end: Option<Row>) -> Result<Next, Trouble> {
        let end = end.ok_or(Trouble::Ahead)?;
        if self.position(end.link()).is_some() {
            Ok(Next::Missing(end.link()))
        } else if end.idx > self.last().idx {
            Ok(Next::Rows(Vec::new(), false))
        } else if end.last_index() < self.rows[0].idx {
            Err(Trouble::Ahead)
        } else {
            Err(Trouble::Diverged)
        }
    }

    /// Appends the remembered rows after `end` again. Their chains prove that they belong there, so
    /// any instance may. Stops when another instance is faster.
    pub(super) async fn refill(&self, database: &mut Connection, end: Link) -> Result<(), Trouble> {
        let from = self.position(end).map_or(self.rows.len(), |at| at + 1);
        let (mut after, mut rows) = (end, 0_u64);
        for row in self.rows.range(from..) {
            let append = database.with(row, |db, row| db.append(after, row, Append::Refill));
            if !append.await? {
                break;
            }
            (after, rows) = (row.link(), rows + 1);
        }
        if rows > 0 {
            tracing::warn!(
                rows,
                after = end.idx,
                "wrote rows again that the database had lost"
            );
        }
        Ok(())
    }
}
