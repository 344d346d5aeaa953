//! Buffers messages that are waiting to be written to a stream.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering::Relaxed, Ordering::SeqCst},
};

use futures_util::stream::{self, Stream, StreamExt as _};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// A queue that any task can fill and one stream drains. It holds a few messages per transaction in
/// flight, so the number of transactions bounds its size.
pub(crate) struct Outbox<T> {
    queue: Mutex<Vec<T>>,
    filled: Notify,
    pushed: AtomicU64,
    closed: AtomicBool,
}

impl<T: Send + 'static> Outbox<T> {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            queue: Mutex::new(Vec::new()),
            filled: Notify::new(),
            pushed: AtomicU64::new(0),
            closed: AtomicBool::new(false),
        })
    }

    pub(crate) fn push(&self, message: T) {
        self.pushed.fetch_add(1, Relaxed);
        self.queue.lock().push(message);
        self.filled.notify_one();
    }

    /// Returns how many messages have been pushed.
    pub(crate) fn pushed(&self) -> u64 {
        self.pushed.load(Relaxed)
    }

    /// Ends the stream once it has drained the queue. The connection lives as long as the stream.
    pub(crate) fn close(&self) {
        self.closed.store(true, SeqCst);
        self.filled.notify_one();
    }

    /// Returns a stream of the messages, in the order in which they were pushed.
    pub(crate) fn drain(self: &Arc<Self>) -> impl Stream<Item = T> + Send + use<T> {
        let outbox = Arc::clone(self);
        stream::unfold(outbox, |outbox| async move {
            loop {
                // Let other ready tasks add their messages, so that all are sent in one write.
                tokio::task::yield_now().await;
                let closed = outbox.closed.load(SeqCst);
                let messages = std::mem::take(&mut *outbox.queue.lock());
                if !messages.is_empty() {
                    return Some((stream::iter(messages), outbox));
                }
                if closed {
                    return None;
                }
                outbox.filled.notified().await;
            }
        })
        .flatten()
    }
}
