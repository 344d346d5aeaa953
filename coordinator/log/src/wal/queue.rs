//! The write-ahead log's interface: operations are queued, and entries are readable immediately.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::thread;

use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;

use super::writer::Writer;
use super::{Completion, Failure, LogEntry, Mark, Op, Shared, Vote};
use crate::error::LogFailure;

#[derive(Default)]
struct Queue {
    state: Mutex<State>,
    filled: Condvar,
}

#[derive(Default)]
struct State {
    ops: Vec<Op>,
    closed: bool,
}

enum Driver {
    /// The caller's thread writes, so the order is deterministic.
    Inline(Mutex<Option<Box<Writer>>>),
    Thread {
        queue: Arc<Queue>,
        handle: Mutex<Option<thread::JoinHandle<()>>>,
    },
}

/// A handle to the segments and their writer. Only one task at a time may call the methods that
/// write.
///
/// The queue is bounded by its callers: a proposal is admitted only below a limit of entries and
/// bytes in flight.
pub(crate) struct Wal {
    pub(crate) shared: Arc<Shared>,
    driver: Driver,
}

impl Wal {
    /// Runs the writer on the caller's thread, so each operation is durable when its call returns.
    pub(crate) fn inline(writer: Writer) -> Self {
        let shared = Arc::clone(&writer.shared);
        Self {
            shared,
            driver: Driver::Inline(Mutex::new(Some(Box::new(writer)))),
        }
    }

    /// Runs the writer on a dedicated thread.
    pub(crate) fn threaded(mut writer: Writer) -> io::Result<Self> {
        let shared = Arc::clone(&writer.shared);
        let queue = Arc::new(Queue::default());
        let source = Arc::clone(&queue);
        let guard = PanicGuard(shared.failure.clone());
        let work = move || {
            let _guard = guard;
            let mut ops = Vec::new();
            while source.wait(&mut ops) {
                writer.drain(&mut ops);
            }
        };
        let handle = thread::Builder::new()
            .name("accede-log-writer".to_owned())
            .spawn(work)?;
        let driver = Driver::Thread {
            queue,
            handle: Mutex::new(Some(handle)),
        };
        Ok(Self { shared, driver })
    }

    /// Appends entries. They can be read when this returns; `done` is called when they are
    /// durable.
    pub(crate) fn append(&self, entries: Vec<LogEntry>, done: Completion) -> io::Result<()> {
        {
            let mut memory = self.shared.memory.lock();
            for entry in &entries {
                memory.append(entry.clone()).map_err(io::Error::other)?;
            }
        }
        self.submit(Op::Append { entries, done });
        Ok(())
    }

    /// Saves the vote; returns when it is durable.
    pub(crate) async fn save_vote(&self, vote: Vote) -> io::Result<()> {
        self.shared.memory.lock().vote = Some(vote);
        self.submit_and_wait(|done| Op::Vote { vote, done }).await
    }

    /// Discards the entries after `after`, and returns once that is durable.
    pub(crate) async fn truncate(&self, after: Option<Mark>) -> io::Result<()> {
        self.shared
            .memory
            .lock()
            .truncate(after.map(|mark| mark.index));
        self.submit_and_wait(|done| Op::Truncate { after, done })
            .await
    }

    /// Discards the entries up to `upto`, and returns once that is durable. Segments that hold only
    /// discarded entries are then recycled.
    pub(crate) async fn purge(&self, upto: Mark) -> io::Result<()> {
        self.shared.memory.lock().purge(upto);
        self.submit_and_wait(|done| Op::Purge { upto, done }).await
    }

    /// Records that a log that was truncated at startup has caught up with a leader. This takes
    /// effect once all queued operations are durable.
    pub(crate) async fn caught_up(&self) -> io::Result<()> {
        self.submit_and_wait(|done| Op::CaughtUp { done }).await
    }

    /// Sets the position of the last committed entry, which is written together with the next
    /// entries.
    pub(crate) fn save_committed(&self, committed: Option<Mark>) {
        self.shared.memory.lock().committed = committed;
    }

    /// Returns the log's entries in an index range, reading from the segment files those that are
    /// no longer cached.
    pub(crate) fn read(&self, range: Range<u64>) -> io::Result<Vec<LogEntry>> {
        let fetch = self.shared.memory.lock().fetch(range)?;
        fetch.read()
    }

    fn submit(&self, op: Op) {
        let refused = match &self.driver {
            Driver::Inline(writer) => match writer.lock().as_mut() {
                Some(writer) => {
                    writer.drain(&mut vec![op]);
                    None
                }
                None => Some(op),
            },
            Driver::Thread { queue, .. } => queue.push(op),
        };
        if let Some(op) = refused {
            op.done()(Err(io::Error::new(
                io::ErrorKind::BrokenPipe,
                "the log is closed",
            )));
        }
    }

    async fn submit_and_wait(&self, op: impl FnOnce(Completion) -> Op) -> io::Result<()> {
        let (tx, rx) = oneshot::channel();
        self.submit(op(Box::new(move |result| {
            // The caller may have dropped the receiver.
            let _ = tx.send(result);
        })));
        rx.await.unwrap_or_else(|_| {
            Err(io::Error::new(
                io::ErrorKind::BrokenPipe,
                "the log writer exited",
            ))
        })
    }

    /// Flushes the queue, records a clean shutdown, and releases the directory. Blocks.
    pub(crate) fn close(&self) {
        self.submit(Op::Close {
            done: Box::new(|_| {}),
        });
        self.end();
    }

    /// Flushes the queue and releases the directory. Blocks.
    pub(crate) fn end(&self) {
        self.stop();
        match &self.driver {
            Driver::Inline(writer) => drop(writer.lock().take()),
            Driver::Thread { handle, .. } => {
                let handle = handle.lock().take();
                if let Some(handle) = handle {
                    // If the thread panicked, it has already reported the panic.
                    let _ = handle.join();
                }
            }
        }
    }

    fn stop(&self) {
        match &self.driver {
            Driver::Inline(_) => {}
            Driver::Thread { queue, .. } => {
                queue.state.lock().closed = true;
                queue.filled.notify_one();
            }
        }
    }
}

impl std::fmt::Debug for Wal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Wal").finish_non_exhaustive()
    }
}

impl Drop for Wal {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Fails the log if the writer thread panics. Otherwise callers would wait forever after such a
/// bug.
struct PanicGuard(Failure);

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if thread::panicking() {
            let what = "the log writer panicked".to_owned();
            self.0.set(LogFailure::Core { what });
        }
    }
}

impl Queue {
    /// Queues an operation, or returns it if the queue is closed.
    fn push(&self, op: Op) -> Option<Op> {
        let mut state = self.state.lock();
        if state.closed {
            return Some(op);
        }
        state.ops.push(op);
        drop(state);
        self.filled.notify_one();
        None
    }

    /// Waits for operations and swaps them all into `ops`, which must be empty. Returns `false`
    /// once the queue is closed and drained.
    fn wait(&self, ops: &mut Vec<Op>) -> bool {
        let mut state = self.state.lock();
        while state.ops.is_empty() {
            if state.closed {
                return false;
            }
            self.filled.wait(&mut state);
        }
        std::mem::swap(&mut state.ops, ops);
        true
    }
}
