//! The leader: appends what is proposed, one row at a time.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use tokio::time::{sleep, timeout};

use super::engine::{Batch, Queue};
use super::format::Row;
use super::instance::State;
use super::limits::{AWAIT_OTHERS, POLL};
use super::maintenance::Maintenance;
#[cfg(feature = "planted-bugs")]
use super::planted::{self, Bug};
use super::replica::Replica;
use super::tables::Append;
use super::tail::Next;
use super::trouble::Trouble;
use crate::StateMachine;
use crate::clock::Stopwatch;
use crate::cluster::limits::HEARTBEAT;

/// Another instance has continued the log.
struct Deposed;

/// What an attempt to append has shown.
enum Progress {
    Inserted,
    /// The log ends with this many of the rows that were sent.
    Found(usize),
    Overtaken,
}

impl<S: StateMachine> Replica<S> {
    /// Leads until this instance resigns or is deposed. The last row must be its `lead` row.
    pub(super) async fn lead(&mut self, queue: &Queue<S::Response>) {
        let term = self.tail.last().idx;
        queue.open();
        self.instance.update(|state| {
            (state.term, state.has_led, state.successor) = (Some(term), true, None);
        });
        self.instance.0.beat.notify_one();
        if self.serve(queue).await.is_err() {
            tracing::warn!(term, "another instance has taken over");
        }
        queue.close();
        self.instance.update(|state| state.term = None);
    }

    async fn serve(&mut self, queue: &Queue<S::Response>) -> Result<(), Deposed> {
        let mut maintenance = Maintenance::new();
        loop {
            if queue.is_empty() {
                let _ = timeout(HEARTBEAT, self.wait_for_work(queue)).await;
            }
            let resignation = self.instance.update(resignation);
            self.write(queue.take()).await?;
            if let Some(successor) = resignation {
                // What was accepted is written first, so that no caller is left without an answer.
                queue.refuse_more();
                while !queue.is_empty() {
                    self.write(queue.take()).await?;
                }
                let row = self.tail.last().then_resign(successor);
                self.commit(row, false).await?;
                self.mark_applied();
                self.instance.update(|state| state.lead = None);
                return Ok(());
            }
            maintenance.start_if_due(self);
        }
    }

    async fn wait_for_work(&mut self, queue: &Queue<S::Response>) {
        while queue.is_empty() && self.instance.update(resignation).is_none() {
            self.instance.0.work.notified().await;
        }
    }

    /// Commits a batch as one row, applies it and answers its callers. An empty batch is a
    /// heartbeat.
    async fn write(&mut self, batch: Batch<S::Response>) -> Result<(), Deposed> {
        let entries = batch.entries.iter().map(|one| one.entry.clone());
        let row = self.tail.last().then_entries(entries.collect());
        let (first, mut result) = (row.idx, Ok(()));
        self.commit(row, true).await?;
        if !batch.entries.is_empty() {
            let shared = Arc::clone(&self.machine);
            // A snapshot of a large state holds the lock for longer than the standbys wait.
            let mut machine = loop {
                match timeout(HEARTBEAT, shared.lock()).await {
                    Ok(machine) => break machine,
                    Err(_) if result.is_err() => {}
                    Err(_) => {
                        let heartbeat = self.tail.last().then_entries(Vec::new());
                        result = self.commit(heartbeat, true).await;
                    }
                }
            };
            let counters = &self.instance.0.counters;
            counters
                .entries
                .fetch_add(batch.entries.len() as u64, Relaxed);
            self.mark_applied();
            for (index, proposed) in (first..).zip(batch.entries) {
                let response = machine.apply(index, &proposed.entry);
                proposed.answer(Ok(response));
            }
        }
        self.mark_applied();
        for barrier in batch.barriers {
            let _ = barrier.send(Ok(()));
        }
        result
    }

    /// Returns once the row is in the log. If it `must_be_durable`, that means that a statement
    /// which this call sent has inserted it or a row after it.
    async fn commit(&mut self, row: Row, must_be_durable: bool) -> Result<(), Deposed> {
        let (began, bytes) = (Stopwatch::start(), row.body.len());
        let counters = Arc::clone(&self.instance.0.counters);
        *counters.flushing.lock() = Some(began);
        // A standby may have seen any row that was sent, so none is ever replaced by another.
        let (mut sent, mut found) = (vec![row], 0_usize);
        let mut refused = None;
        let result = loop {
            let since = refused.take();
            match self.append_next(&sent, found, since).await {
                Ok(Progress::Inserted) if found + 1 == sent.len() => break Ok(()),
                Ok(Progress::Inserted) => found += 1,
                Ok(Progress::Found(rows)) if rows < sent.len() => {
                    (found, refused) = (rows, since.or_else(|| Some(Stopwatch::start())));
                    sleep(POLL).await;
                }
                Ok(Progress::Found(_)) if !must_be_durable => break Ok(()),
                #[cfg(feature = "planted-bugs")]
                Ok(Progress::Found(_)) if planted::is(Bug::TrustReadBack) => break Ok(()),
                // An earlier statement inserted the row, and its answer was lost. The row may be
                // visible before the synchronous replica has it, so only a later commit is proof.
                Ok(Progress::Found(rows)) => {
                    let entries = Vec::new();
                    #[cfg(feature = "planted-bugs")]
                    let entries = if planted::is(Bug::AppendAgain) {
                        super::replica::body::<super::format::Entries>(&sent[0])
                            .map_or(entries, |body| body.entries)
                    } else {
                        entries
                    };
                    sent.push(sent[rows - 1].then_entries(entries));
                    found = rows;
                }
                Ok(Progress::Overtaken) | Err(Trouble::Diverged) => break Err(Deposed),
                Err(trouble) => {
                    self.instance.set_trouble(Some(trouble));
                    sleep(POLL).await;
                }
            }
        };
        counters.flushed(bytes, began.elapsed());
        if result.is_ok() {
            self.instance.set_trouble(None);
            sent.into_iter().for_each(|row| self.remember(row));
        }
        result
    }

    /// Appends the first row of `sent` that was not `found` in the log. If that inserts nothing,
    /// looks for the reason.
    ///
    /// A row goes to a new database server only once it has been `refused` for a while:
    /// 1. This leader may have been replaced without knowing it, and the failover may have lost the
    ///    takeover. The other instances get time to refill the log, which then deposes this one.
    /// 2. A statement that was delayed across a failover must not mark a shortened log as complete.
    async fn append_next(
        &mut self,
        sent: &[Row],
        found: usize,
        refused: Option<Stopwatch>,
    ) -> Result<Progress, Trouble> {
        let (last, row) = (self.tail.last().link(), &sent[found]);
        let after = sent[..found].last().map_or(last, Row::link);
        let patience = self.instance.0.log.scaled(AWAIT_OTHERS);
        let mut how = Append::OnSameServer;
        if refused.is_some_and(|since| since.elapsed() >= patience) {
            self.instance.nobody_is_ahead(row.last_index())?;
            how = Append::OnAnyServer;
        }
        let append = self
            .database
            .with(row, |db, row| db.append(after, row, how));
        if append.await? {
            return Ok(Progress::Inserted);
        }
        let end = self.database.run(|db| db.last()).await?;
        let is_end = |row: &Row| end.as_ref().is_some_and(|end| end.link() == row.link());
        if let Some(at) = sent.iter().position(is_end) {
            return Ok(Progress::Found(at + 1));
        }
        match self.tail.compare(end)? {
            Next::Missing(end) if end == last => Ok(Progress::Found(0)),
            Next::Missing(end) => Err(self.refill(end).await),
            Next::Rows(..) | Next::Trimmed => Ok(Progress::Overtaken),
        }
    }
}

/// Whether the leader should resign, and in whose favor.
fn resignation(state: &mut State) -> Option<Option<u64>> {
    (state.successor.is_some() || state.is_closing).then_some(state.successor)
}
