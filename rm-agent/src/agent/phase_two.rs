//! Executes the orders for one resource, batching similar ones and running the rest concurrently.

use std::{sync::Arc, time::Duration};

use accede_proto::v1::{Mode, branch_finished::Evidence};
use tokio::{
    sync::{Semaphore, mpsc},
    time::timeout,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::Instrument as _;

use super::{
    AgentLimits,
    commits::Committer,
    database::{BranchKey, Database, PhaseTwoError, UndoPolicy},
    held,
    orders::{Orders, Task, Work},
    participant::Participant,
    resource::Resource,
    running::Limiters,
};
use crate::engine::phase_two::finish::{Ended, Job};
use crate::modes::served::{Finish, Receive, StepRunner};
use crate::registrar::held::{End, Order};

/// Maximum number of orders that are taken from the queue in one batch.
const RECEIVE_BATCH: usize = 1024;

/// Spawns the phase-two workers of a resource, which run until the agent stops.
///
/// AT commits are batched, and so are AT rollbacks that meet no conflict. Everything else runs per
/// branch, so that a rollback that waits for a local lock delays no other order. Each resource has
/// its own workers.
pub(super) fn start(
    orders: &Arc<Orders>,
    mut queue: mpsc::UnboundedReceiver<Work>,
    limits: AgentLimits,
    limiters: &Limiters,
    tracker: &TaskTracker,
    stop: &CancellationToken,
) {
    let spawner = BranchSpawner {
        limit: limits.phase_two,
        tracker: tracker.clone(),
        stop: stop.clone(),
    };
    let (commits, commit_queue) = mpsc::unbounded_channel();
    if let Participant::Database(database) = orders.participant() {
        let committer = Committer::new(Arc::clone(orders.resource()), Arc::clone(database), limits);
        tracker.spawn(committer.run(commit_queue));
    }
    let (rollbacks, rollback_queue) = mpsc::unbounded_channel();
    let undoing = Arc::clone(&limiters.finish);
    let undo = undo_in_batches(rollback_queue, limits, spawner.clone(), undoing);
    tracker.spawn(undo);
    let limiters = limiters.clone();
    // XA commits never wait for a lock, so they must not queue behind rollbacks that do.
    let commit_limiter = Arc::new(Semaphore::new(limits.commits.max(1)));
    // Orders for XA branches that were kept open have their own concurrency limit: they mostly use
    // the branch's own connection, and a caller is waiting for the result.
    let open_limiter = Arc::new(Semaphore::new(limits.kept_open.max(1)));
    let orders = Arc::clone(orders);
    let stop = stop.clone();
    tracker.spawn(async move {
        let mut taken = Vec::with_capacity(RECEIVE_BATCH);
        loop {
            tokio::select! {
                count = queue.recv_many(&mut taken, RECEIVE_BATCH) => if count == 0 { return },
                // On shutdown, drop the queued orders. The coordinator resends them to another
                // agent, or to this one after a restart.
                () = stop.cancelled() => return,
            }
            for work in taken.drain(..) {
                let task = orders.task(work);
                let operation = match (task.participant(), task.work.job) {
                    (Participant::Database(database), _) if task.work.mode == Mode::Xa => {
                        BranchOperation::End(Arc::clone(database))
                    }
                    // Only `Commit` occurs here for an AT branch. The send cannot fail, because the
                    // batching task runs for as long as this sender lives.
                    (
                        Participant::Database(_),
                        Job::Commit
                        | Job::PreCommit
                        | Job::Run
                        | Job::Prepare
                        | Job::CommitOnePhase,
                    ) => {
                        drop(commits.send(task));
                        continue;
                    }
                    (Participant::Database(database), Job::RollBack { was_done, policy }) => {
                        let undo = Undo {
                            database: Arc::clone(database),
                            was_done,
                            policy,
                        };
                        if policy == UndoPolicy::Check {
                            drop(rollbacks.send((task, undo)));
                            continue;
                        }
                        BranchOperation::Undo(undo)
                    }
                    (Participant::Step { step, .. }, job) => {
                        BranchOperation::Step(Arc::clone(step), job)
                    }
                    (Participant::Action { finish, .. }, _) => {
                        BranchOperation::Finish(Arc::clone(finish))
                    }
                    (Participant::Subscriber { receive, .. }, job) => {
                        BranchOperation::Receive(Arc::clone(receive), job)
                    }
                };
                let limiter = match (&operation, task.work.job) {
                    (BranchOperation::End(_), Job::Commit) => &commit_limiter,
                    (BranchOperation::End(_), Job::Prepare | Job::CommitOnePhase) => &open_limiter,
                    // Steps and message handlers may take long, and must not delay rollbacks.
                    (BranchOperation::Step(..), Job::Run) | (BranchOperation::Receive(..), _) => {
                        &limiters.steps
                    }
                    _ => &limiters.finish,
                };
                let (resource, limiter) = (orders.resource(), Arc::clone(limiter));
                let is_xa = task.work.mode == Mode::Xa;
                match is_xa
                    .then(|| held::order_for(resource, &task.work))
                    .flatten()
                {
                    Some(order) => spawner.spawn_held(resource, order, task, operation, limiter),
                    None => spawner.spawn(task, operation, limiter),
                }
            }
        }
    });
}

/// Runs each branch in its own task, with concurrency bounded by a semaphore.
#[derive(Clone)]
struct BranchSpawner {
    limit: Duration,
    tracker: TaskTracker,
    stop: CancellationToken,
}

impl BranchSpawner {
    /// Passes an order to the owner of a held branch, and runs `operation` only if that does not
    /// settle it. The owner has its own connection, and other orders may be waiting for its locks,
    /// so it needs no permit.
    fn spawn_held(
        &self,
        resource: &Resource,
        order: Order,
        task: Task,
        operation: BranchOperation,
        limiter: Arc<Semaphore>,
    ) {
        let (spawner, branches) = (self.clone(), Arc::clone(&resource.held));
        self.tracker.spawn(async move {
            let key = (task.work.branch.xid, task.work.branch.branch);
            let end = within(spawner.limit, async {
                Ok(branches.order(key, order).await)
            });
            let end = end.instrument(task.work.span.clone()).await;
            let evidence = fence_if(matches!(end, Ok(Some(End::Committed))));
            let response = end.map(|end| held::response(order, end?));
            match response.transpose() {
                Some(result) => task.end_with(result, evidence).await,
                None => spawner.spawn(task, operation, limiter),
            }
        });
    }

    fn spawn(&self, task: Task, operation: BranchOperation, limiter: Arc<Semaphore>) {
        let (limit, stop) = (self.limit, self.stop.clone());
        self.tracker.spawn(async move {
            let Ok(_permit) = limiter.acquire().await else {
                return;
            };
            if !stop.is_cancelled() {
                let span = task.work.span.clone();
                operation.run(task, limit).instrument(span).await;
            }
        });
    }
}

/// An AT rollback.
struct Undo {
    database: Arc<dyn Database>,
    was_done: bool,
    policy: UndoPolicy,
}

/// An operation that runs per branch instead of in a batch.
enum BranchOperation {
    Undo(Undo),
    /// Prepares, commits or rolls back an XA branch.
    End(Arc<dyn Database>),
    Finish(Arc<dyn Finish>),
    /// Runs or compensates a saga step.
    Step(Arc<dyn StepRunner>, Job),
    /// Receives a message.
    Receive(Arc<dyn Receive>, Job),
}

impl BranchOperation {
    async fn run(self, task: Task, limit: Duration) {
        let branch = task.work.branch;
        let result = match self {
            Self::Undo(undo) => {
                let (was_done, policy) = (undo.was_done, undo.policy);
                let undone = undo.database.roll_back(branch, was_done, policy);
                within(limit, undone).await.map(|()| Ended::Finished)
            }
            Self::End(database) => {
                let payload = &task.work.payload;
                match task.work.job {
                    // Only `Commit` occurs here: an XA branch never gets a saga or 3PC order.
                    Job::Commit | Job::PreCommit | Job::Run => {
                        let end = database.commit_prepared(branch, payload);
                        within(limit, end).await.map(|()| Ended::Finished)
                    }
                    Job::RollBack { policy, .. } => {
                        let end = database.roll_back_prepared(branch, payload, policy);
                        within(limit, end).await.map(|()| Ended::Finished)
                    }
                    Job::Prepare => within(limit, database.prepare_open(branch, payload)).await,
                    Job::CommitOnePhase => {
                        within(limit, database.commit_open(branch, payload)).await
                    }
                }
            }
            Self::Finish(finish) => {
                let work = finish.finish(branch, task.work.job, &task.work.payload);
                run_handler_within(limit, work).await
            }
            // A delivery arrives as a commit order. Any other order for a message needs no work.
            Self::Receive(receive, Job::Commit) => {
                let work = receive.receive(Some(branch.xid), &task.work.payload);
                run_handler_within(limit, work)
                    .await
                    .map(|()| Ended::Finished)
            }
            Self::Receive(..) => Ok(Ended::Finished),
            Self::Step(step, job) => {
                let order = task.work.step.clone().unwrap_or_default();
                let input = &task.work.payload[..];
                match job {
                    Job::RollBack { was_done, policy } => {
                        let undo = (was_done, policy);
                        let work = step.compensate(branch, undo, input, &order);
                        run_handler_within(limit, work)
                            .await
                            .map(|()| Ended::Finished)
                    }
                    // Committing a saga step needs no work.
                    Job::Commit | Job::PreCommit | Job::Prepare | Job::CommitOnePhase => {
                        Ok(Ended::Finished)
                    }
                    Job::Run => {
                        let limit = Duration::from_millis(order.attempt_timeout_ms.into());
                        run_handler_within(limit, step.run(branch, input, &order)).await
                    }
                }
            }
        };
        let commits_xa = task.work.mode == Mode::Xa
            && matches!(task.work.job, Job::Commit | Job::CommitOnePhase);
        let evidence = fence_if(commits_xa && result == Ok(Ended::Finished));
        task.end_with(result, evidence).await;
    }
}

/// An XA branch's row in `accede_fence` commits with its work.
fn fence_if(has_committed: bool) -> Evidence {
    if has_committed {
        Evidence::Proven
    } else {
        Evidence::Unspecified
    }
}

pub(super) async fn run_handler_within<T>(
    limit: Duration,
    work: impl Future<Output = Result<T, PhaseTwoError>>,
) -> Result<T, PhaseTwoError> {
    timeout(limit, work).await.unwrap_or_else(|_| {
        Err(PhaseTwoError::Failed {
            reason: format!("the handler did not finish within {limit:?}"),
        })
    })
}

async fn undo_in_batches(
    mut queue: mpsc::UnboundedReceiver<(Task, Undo)>,
    limits: AgentLimits,
    spawner: BranchSpawner,
    limiter: Arc<Semaphore>,
) {
    let mut taken = Vec::new();
    while queue.recv_many(&mut taken, limits.rollback_batch).await > 0 {
        let branches: Vec<BranchKey> = taken.iter().map(|(task, _)| task.work.branch).collect();
        let Some((_, Undo { database, .. })) = taken.first() else {
            continue;
        };
        let undo = database.roll_back_batch(&branches);
        // If the batch fails, the branches are rolled back one by one, which hits the error again
        // and reports it for the right branch.
        let undone = within(limits.phase_two, undo)
            .await
            .unwrap_or_else(|error| {
                tracing::debug!(
                    %error,
                    branches = branches.len(),
                    "could not undo these branches together; undoing them one by one"
                );
                Vec::new()
            });
        for (task, undo) in taken.drain(..) {
            if undone.contains(&task.work.branch) {
                task.end(Ok(Ended::Finished)).await;
            } else {
                spawner.spawn(task, BranchOperation::Undo(undo), Arc::clone(&limiter));
            }
        }
    }
}

/// Runs a database operation with a timeout, after which the database counts as unavailable.
pub(super) async fn within<T>(
    limit: Duration,
    work: impl Future<Output = Result<T, PhaseTwoError>>,
) -> Result<T, PhaseTwoError> {
    timeout(limit, work).await.unwrap_or_else(|_| {
        Err(PhaseTwoError::Unavailable {
            reason: format!("the database did not respond within {limit:?}"),
        })
    })
}
