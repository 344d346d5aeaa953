//! Runs handlers in a database transaction, guarded by a fence.

use std::{sync::Arc, time::Duration};

use accede_link::context::TransactionContext;
use accede_proto::v1::Mode;
use accede_rules::three_phase::{Knows, May, Phase, may};
use futures_util::future::join;

use super::{Action, Call, Engine, KeepsPromises, arguments, no_step, run_handler, sealed};
use crate::{
    cancel_points::cancel_point,
    clock,
    engine::{
        AtPool,
        phase_two::finish::{BranchKey, Ended, Job, PhaseTwoError, UndoPolicy},
        tables::fence::{FencedTransaction, Fences, Promise, Status, Tried},
        transaction::{
            outcome::{NotCommitted, Outcome},
            watch::Watch,
        },
    },
    error::Error,
    limits,
    modes::pools::{Pools, Servable},
};

/// Runs an action's handlers in transactions of the pool `F`, whose database stores the fences.
pub(crate) struct Fenced<F>(F);

impl<DB: Servable> KeepsPromises for FencedTransaction<DB> {}

impl<DB: Servable> sealed::TransactionKind for FencedTransaction<DB> {
    type Engine = Fenced<AtPool<DB>>;

    fn engine(pools: &Pools, database: Option<&str>) -> Result<Self::Engine, Error> {
        Self::fences(pools, database.unwrap_or_default()).map(Fenced)
    }
}

/// A local transaction type that is passed to handlers. It determines the kind of database.
pub(crate) trait HasFences: Sized + Send + 'static {
    /// The store that holds the fences.
    type Fences: Fences<Transaction = Self>;

    /// Returns the fence store of the agent's database with this name.
    fn fences(pools: &Pools, database: &str) -> Result<Self::Fences, Error>;
}

impl<DB: Servable> HasFences for FencedTransaction<DB> {
    type Fences = AtPool<DB>;

    fn fences(pools: &Pools, database: &str) -> Result<AtPool<DB>, Error> {
        pools.get(database)
    }
}

impl<F: Fences> Fenced<F> {
    /// Runs a phase-two job in `tx`, which has locked the branch's fence row and found it in
    /// `status`.
    async fn end<A: Action<Transaction = F::Transaction>>(
        &self,
        work: Work<'_, A>,
        tx: &mut F::Transaction,
        status: Status,
        job: Job,
    ) -> Result<Ended, PhaseTwoError> {
        match job {
            Job::Commit => self.commit(work, tx, status).await?,
            Job::PreCommit => {
                let may = self
                    .apply_decision_table(work, tx, status, Knows::PreCommitted)
                    .await?;
                if may == May::PreCommit {
                    return Ok(Ended::PreCommitted);
                }
            }
            Job::Run | Job::Prepare | Job::CommitOnePhase => {
                return Err(no_step(work.action.resource()));
            }
            Job::RollBack { was_done, policy } => {
                let accept = policy == UndoPolicy::AcceptCurrent;
                self.undo(work, tx, status, Undo { was_done, accept })
                    .await?;
            }
        }
        Ok(Ended::Finished)
    }

    async fn commit<A: Action<Transaction = F::Transaction>>(
        &self,
        work: Work<'_, A>,
        tx: &mut F::Transaction,
        status: Status,
    ) -> Result<(), PhaseTwoError> {
        match status {
            Status::Tried | Status::PreCommitted => {
                let arguments = arguments::decode(work.action, work.payload)?;
                run_handler(work.action.commit(tx, arguments), F::failure).await?;
                self.0
                    .close_fence(tx, work.branch, Some(Status::Confirmed), None)
                    .await
            }
            Status::Confirmed => self.0.close_fence(tx, work.branch, None, None).await,
            Status::Cancelled | Status::Barred | Status::Running => {
                Err(work.contradiction(status, "commits"))
            }
        }
    }

    async fn undo<A: Action<Transaction = F::Transaction>>(
        &self,
        work: Work<'_, A>,
        tx: &mut F::Transaction,
        status: Status,
        undo: Undo,
    ) -> Result<(), PhaseTwoError> {
        match status {
            Status::Tried => {
                if !undo.accept {
                    let arguments = arguments::decode(work.action, work.payload)?;
                    run_handler(work.action.undo(tx, arguments), F::failure).await?;
                }
                self.0
                    .close_fence(tx, work.branch, Some(Status::Cancelled), None)
                    .await
            }
            // A rollback, this attempt or an earlier one, found no fence row and wrote one that
            // blocks the try. So no try has run, and none can run now.
            Status::Barred if !undo.was_done || undo.accept => {
                self.0.close_fence(tx, work.branch, None, None).await
            }
            Status::Cancelled => self.0.close_fence(tx, work.branch, None, None).await,
            Status::Barred | Status::Confirmed | Status::PreCommitted | Status::Running => {
                Err(work.contradiction(status, "rolls back"))
            }
        }
    }

    /// Runs and returns the step (pre-commit, commit, abort or nothing) that the 3PC rules allow,
    /// given the fence's status and what is known about the global transaction.
    async fn apply_decision_table<A: Action<Transaction = F::Transaction>>(
        &self,
        work: Work<'_, A>,
        tx: &mut F::Transaction,
        status: Status,
        knows: Knows,
    ) -> Result<May, PhaseTwoError> {
        let may = may(phase(status), knows);
        match may {
            May::PreCommit => {
                let arguments = arguments::decode(work.action, work.payload)?;
                run_handler(work.action.pre_commit(tx, arguments), F::failure).await?;
                let status = Some(Status::PreCommitted);
                self.0.close_fence(tx, work.branch, status, None).await?;
            }
            May::Commit => self.commit(work, tx, status).await?,
            May::Abort => {
                let (was_done, accept) = (true, false);
                self.undo(work, tx, status, Undo { was_done, accept })
                    .await?;
            }
            // Leave the fence unchanged.
            May::Ask | May::Choose | May::Rest => F::roll_back(tx).await,
            May::Never => {
                let decision = match knows {
                    Knows::RollingBack => "rolls back",
                    _ => "commits",
                };
                return Err(work.contradiction(status, decision));
            }
        }
        Ok(may)
    }
}

/// Returns the 3PC phase that corresponds to a fence status.
const fn phase(status: Status) -> Phase {
    match status {
        Status::Tried => Phase::Prepared,
        Status::PreCommitted => Phase::PreCommitted,
        Status::Confirmed => Phase::Committed,
        Status::Cancelled | Status::Barred => Phase::Aborted,
        // Cannot happen: only the fences of saga steps have the status `Running`.
        Status::Running => Phase::Working,
    }
}

/// The branch that is being finished.
struct Work<'a, A> {
    action: &'a A,
    branch: BranchKey,
    payload: &'a [u8],
}

impl<A> Clone for Work<'_, A> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<A> Copy for Work<'_, A> {}

#[derive(Clone, Copy)]
struct Undo {
    /// The branch had reported that its phase one took effect.
    was_done: bool,
    /// An operator has accepted the data as it is, so the rollback handler is skipped.
    accept: bool,
}

impl<A> Work<'_, A> {
    /// Returns the error for a fence status that is impossible unless the protocol was violated.
    fn contradiction(&self, status: Status, decision: &str) -> PhaseTwoError {
        let BranchKey { xid, branch } = self.branch;
        let found = match status {
            Status::Barred => {
                "but there is no trace of its try: the database went back in time, or its row \
                 in accede_fence was deleted"
                    .to_owned()
            }
            status => format!(
                "but this database already records it as {}",
                status.as_str()
            ),
        };
        PhaseTwoError::stuck(format!(
            "transaction {xid} {decision} and branch {branch} was tried, {found}; fix the \
             affected data manually, then repair with skip"
        ))
    }
}

impl<F: Fences> Engine<F::Transaction> for Fenced<F> {
    async fn begin<A: Action<Transaction = F::Transaction>>(
        &self,
        call: Call<'_, A>,
        arguments: A::Arguments,
    ) -> Result<A::Output, A::Error> {
        let fences = &self.0;
        let xid = call.context.xid();
        let wait_limit = try_wait_limit(&call.context);
        let registration = call.registration(wait_limit);
        let sent = clock::now();
        let register = async {
            let registered = call.registrar.register(registration).await?;
            // From here on, `outcome` reports the end of phase one to the coordinator, even if this
            // future is dropped.
            let registrar = Arc::clone(call.registrar);
            let outcome = Outcome::new(registrar, xid, registered.branch);
            Ok::<_, Error>((registered, outcome))
        };
        // The local BEGIN and the registration are independent, so they run concurrently.
        let watch = Watch::new(fences, Some(xid), None);
        let (begun, registered) = join(watch.over(fences.begin(wait_limit)), register).await;
        let (mut tx, (registered, mut outcome)) = match (begun, registered) {
            (Ok(tx), Ok(registered)) => (tx, registered),
            (Ok(mut tx), Err(refused)) => {
                F::roll_back(&mut tx).await;
                return Err(refused.into());
            }
            // If the branch was registered, dropping its `Outcome` withdraws the registration.
            (Err(error), _) => return Err(error.into()),
        };
        let key = BranchKey {
            xid,
            branch: registered.branch,
        };
        F::join(&mut tx, key);
        cancel_point().await;
        let watch = Watch::new(fences, Some(xid), F::backend(&tx));
        let tried = watch.over(call.action.begin(&mut tx, arguments)).await;
        cancel_point().await;
        let output = match tried {
            Ok(output) => output,
            Err(error) => {
                F::roll_back(&mut tx).await;
                outcome.withdrawn();
                return Err(error);
            }
        };
        let payload = call.payload.clone();
        let tried = Tried {
            key,
            resource: call.action.resource(),
            sent,
            give_up: registered.give_up,
            // A 3PC participant stores the payload, because it may have to finish the branch
            // without an order.
            payload: (A::MODE == Mode::ThreePhase).then_some(&payload[..]),
        };
        outcome.sent = true;
        let committed = fences.commit_tried(&mut tx, tried).await;
        cancel_point().await;
        match committed {
            Ok(()) => {
                outcome.done();
                Ok(output)
            }
            Err(NotCommitted { error, certain }) => {
                if certain {
                    F::roll_back(&mut tx).await;
                    outcome.withdrawn();
                } else {
                    outcome.doomed(error.to_string());
                }
                Err(error.into())
            }
        }
    }

    async fn finish<A: Action<Transaction = F::Transaction>>(
        &self,
        action: &A,
        branch: BranchKey,
        job: Job,
        payload: &[u8],
    ) -> Result<Ended, PhaseTwoError> {
        let work = Work {
            action,
            branch,
            payload,
        };
        let (mut tx, status) = self.0.open(branch, action.resource()).await?;
        let ended = self.end(work, &mut tx, status, job).await;
        cancel_point().await;
        if ended.is_err() {
            F::roll_back(&mut tx).await;
        }
        ended
    }

    async fn promises(
        &self,
        resource: &str,
        older_than: Duration,
        limit: usize,
    ) -> Result<Vec<Promise>, PhaseTwoError> {
        self.0.promises(resource, older_than, limit).await
    }

    async fn resolve_without_order<A: Action<Transaction = F::Transaction>>(
        &self,
        action: &A,
        branch: BranchKey,
        knows: Knows,
        payload: &[u8],
    ) -> Result<May, PhaseTwoError> {
        let work = Work {
            action,
            branch,
            payload,
        };
        let (mut tx, status) = self.0.open(branch, action.resource()).await?;
        let done = self
            .apply_decision_table(work, &mut tx, status, knows)
            .await;
        if done.is_err() {
            F::roll_back(&mut tx).await;
        }
        done
    }
}

/// How long a try waits for the coordinator, a connection and each of the database's locks.
pub(super) fn try_wait_limit(context: &TransactionContext) -> Duration {
    let left = context.remaining();
    left.map_or(limits::LOCK_WAIT, |left| left.min(limits::LOCK_WAIT))
}
