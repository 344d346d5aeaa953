//! An in-process substitute for the coordinator that accepts branch registrations immediately, to
//! measure AT without the coordinator's cost.

use std::{sync::Arc, time::Duration};

use accede_proto::Xid;
use accede_rm_agent::{AgentLimits, Refused, Registered, Registrar, Registration, RowCheck};
use futures_util::future::{BoxFuture, ready};
use tokio::{sync::mpsc, task::JoinHandle, time::timeout};

use crate::report::progress;

/// The deadline that each branch is given, which is longer than any round.
const GIVE_UP: Duration = Duration::from_secs(600);

/// Grants every registration, and finishes each branch as soon as it reports phase one as done.
pub(super) struct LocalRegistrar {
    done: mpsc::UnboundedSender<(Xid, u32)>,
}

/// A function that deletes the undo rows of the committed branches that it is given.
pub(super) type Finisher =
    Box<dyn Fn(Vec<(Xid, u32)>) -> BoxFuture<'static, sqlx::Result<()>> + Send + Sync>;

impl LocalRegistrar {
    /// Returns the registrar, and a task that deletes undo rows until the registrar is dropped.
    pub(super) fn start(finisher: Finisher) -> (Arc<Self>, JoinHandle<()>) {
        let (done, queue) = mpsc::unbounded_channel();
        (
            Arc::new(Self { done }),
            tokio::spawn(commit(queue, finisher)),
        )
    }
}

/// Deletes undo rows in batches, waiting as long for a batch to fill as a busy agent does.
async fn commit(mut queue: mpsc::UnboundedReceiver<(Xid, u32)>, finisher: Finisher) {
    let limits = AgentLimits::default();
    let mut branches = Vec::new();
    while queue.recv_many(&mut branches, limits.commit_batch).await > 0 {
        let more = async {
            while branches.len() < limits.commit_batch {
                let remaining = limits.commit_batch - branches.len();
                if queue.recv_many(&mut branches, remaining).await == 0 {
                    return;
                }
            }
        };
        let _ = timeout(limits.commit_gather, more).await;
        if let Err(error) = finisher(std::mem::take(&mut branches)).await {
            // The undo rows remain, so the benchmark fails later, when it waits for an empty undo
            // table.
            progress(format!("cannot delete undo rows: {error}"));
        }
    }
}

impl Registrar for LocalRegistrar {
    fn register(&self, _: Registration) -> BoxFuture<'_, Result<Registered, Refused>> {
        let registered = Registered {
            branch: 1,
            give_up: GIVE_UP,
            keep_open: false,
        };
        Box::pin(ready(Ok(registered)))
    }

    fn check_locks(&self, _: RowCheck) -> BoxFuture<'_, Result<(), Refused>> {
        Box::pin(ready(Ok(())))
    }

    fn done(&self, xid: Xid, branch: u32) {
        // Sending fails only if the task has exited, at the end of the benchmark.
        let _ = self.done.send((xid, branch));
    }

    fn blocked(&self, _: Xid) {}

    fn withdrawn(&self, _: Xid, _: u32) {}

    fn doomed(&self, _: Xid, _: u32, _: String) {}
}
