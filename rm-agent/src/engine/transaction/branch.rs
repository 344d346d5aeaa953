//! The state that a branch keeps in addition to its open local transaction.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use accede_link::context::TransactionContext;
use accede_proto::{LOST_WRITES, Xid, v1::Mode};
use bytes::Bytes;

use super::{outcome::Outcome, turns::LocalTurns};
use crate::{
    at::undo::Changes,
    clock,
    context::Kind,
    engine::{
        dialect::{Dialect, Joined},
        pool::AtPool,
        reads::Basis,
        searches::{Inquiry, Reader},
        xa::Ending,
    },
    error::{Error, is_retryable},
    limits,
    registrar::{Refused, Registration, RowLocks},
};

/// The state of a branch during its local transaction.
pub(crate) struct Branch<DB: Dialect> {
    /// `None` for a local transaction outside a global one, which only checks row locks.
    pub(crate) xid: Option<Xid>,
    pub(crate) ending: Ending,
    pub(crate) kind: Kind,
    started: Instant,
    /// The pool's lock timeout.
    lock_wait: Duration,
    /// When the response to BEGIN was received.
    pub(crate) begun: Option<Instant>,
    /// The database session that runs the branch, from the response to BEGIN.
    pub(crate) backend: Option<i64>,
    pub(crate) changes: Changes,
    pub(crate) basis: Basis,
    pub(crate) turns: LocalTurns,
    /// That of the statement which is about to run, if it searches tables.
    pub(crate) inquiry: Option<Box<Inquiry<DB>>>,
    /// Present if the work is that of a proxy's client, and not of the current task.
    pub(crate) reader: Option<Reader>,
    /// The branch has written outbox messages. Its undo record determines whether they are sent.
    pub(crate) publishes: bool,
    /// The branch has changed a value that a foreign key with an ON UPDATE action references.
    pub(crate) changed_referenced: bool,
    /// The transaction is ordinary, and runs all further statements without a plan.
    pub(crate) plans_nothing: bool,
    pub(crate) own: DB::Branch,
}

impl<DB: Dialect> Branch<DB> {
    /// Creates the state for a new local transaction. Returns `None` for a plain or read-only
    /// transaction, whose statements run unchanged.
    pub(crate) fn new(kind: Kind, pool: &AtPool<DB>, ending: Ending) -> Option<Self> {
        let changes = match (kind, ending) {
            (Kind::Plain | Kind::ReadOnly, _) => return None,
            (Kind::Ordinary, _) => Changes::lenient(),
            (Kind::Checked(_), _) | (_, Ending::Prepared) => Changes::locks_only(),
            (Kind::Branch(_), Ending::Recorded) => {
                let changes = Changes::default().narrow(!pool.full_images());
                if DB::KEEPS_HISTORIES {
                    changes.keep_histories()
                } else {
                    changes
                }
            }
        };
        pool.forget_ended_readers();
        Some(Self {
            xid: kind.xid(),
            ending,
            kind,
            started: clock::now(),
            lock_wait: pool.lock_wait(),
            begun: None,
            backend: None,
            changes,
            basis: pool.first_reads().new_basis(kind.xid()),
            turns: LocalTurns::default(),
            inquiry: None,
            reader: None,
            publishes: false,
            changed_referenced: false,
            plans_nothing: false,
            own: DB::new_branch(pool),
        })
    }

    pub(crate) fn is_ordinary(&self) -> bool {
        matches!(self.kind, Kind::Ordinary)
    }

    /// The timeout for a lock wait that begins now. Work and earlier waits do not shorten it, except
    /// under [`global_lock_within`](crate::global_lock_within).
    pub(crate) fn lock_wait(&self) -> Duration {
        let limit = self.kind.lock_wait_limit(self.lock_wait);
        match self.kind {
            Kind::Checked(Some(_)) => {
                limit.saturating_sub(clock::now().saturating_duration_since(self.started))
            }
            _ => limit,
        }
    }

    /// The same for a wait at the coordinator. Ordinary work also keeps to the timeouts that it has set.
    pub(crate) fn wait_limit(&self) -> Duration {
        let limit = self.lock_wait().saturating_sub(limits::LOCK_WAIT_MARGIN);
        if self.xid.is_none() {
            self.turns.timeouts.cap(limit)
        } else {
            limit
        }
    }

    /// After a stale read, or a retryable error whose retry repeats the reads, records that the
    /// application will read the branch's rows again, so that its earlier reads of them no longer
    /// count as stale.
    pub(crate) fn note_failure(&self, pool: &AtPool<DB>, error: &sqlx::Error) {
        let is_stale_read = matches!(Error::from_sqlx(error), Some(Error::StaleRead { .. }));
        let reads_again = is_retryable(error) && self.basis.is_renewed_by_retry();
        if let Some(xid) = self.xid.filter(|_| is_stale_read || reads_again) {
            pool.first_reads().note_retry(xid, &self.basis);
        }
    }

    /// Registers the branch with its row locks. Its local transaction must end right afterwards.
    pub(crate) async fn register(
        &self,
        pool: &AtPool<DB>,
        xid: Xid,
        locks: RowLocks,
        record: Vec<u8>,
    ) -> Result<(Joined, Outcome), Refused> {
        let registration = Registration {
            xid,
            resource: pool.resource().into(),
            mode: match self.ending {
                Ending::Recorded => Mode::At,
                Ending::Prepared => Mode::Xa,
            },
            row_locks: locks.exclusive,
            escrow_locks: locks.escrow,
            payload: Bytes::new(),
            wait_limit: self.wait_limit(),
            can_keep_open: false,
        };
        let registrar = Arc::clone(pool.registrar());
        let sent = clock::now();
        let request = registrar.register_sharing(registration, locks.shared);
        let mut registered = pool.ask_coordinator(self.kind, request).await?;
        registered.give_up = registered.give_up.min(limits::COMMIT_WITHIN);
        let outcome = Outcome::new(registrar, xid, registered.branch);
        let id = (xid.as_u64().cast_signed(), registered.branch.cast_signed());
        pool.searches().records.offer(id, &record);
        let joined = Joined {
            xid,
            registered,
            sent,
            record,
        };
        Ok((joined, outcome))
    }

    /// Makes a global transaction roll back, by registering a branch and reporting its outcome as
    /// unknown. Returns whether it has registered, which alone already prevents a commit.
    pub(crate) async fn doom(pool: &AtPool<DB>, ending: Ending, xid: Xid, detail: String) -> bool {
        let branch = Self::new(Kind::Branch(TransactionContext::new(xid)), pool, ending);
        let branch = branch.expect("a branch with an XID is not plain");
        let registered = branch.register(pool, xid, RowLocks::default(), Vec::new());
        let doomed = registered.await.map(|(_, outcome)| outcome.doomed(detail));
        if let Err(error) = &doomed {
            tracing::info!(%xid, %error, "could not make the transaction roll back");
        }
        doomed.is_ok()
    }

    /// The commit deadline, `give_up` after `sent`, as a duration since the branch's BEGIN.
    pub(crate) fn left(&self, sent: Instant, give_up: Duration) -> Duration {
        let begun = self.begun.expect("a branch with changes has begun");
        left(begun, sent, give_up)
    }
}

impl<DB: Dialect> AtPool<DB> {
    /// Like [`Branch::doom`], for a request that has failed after a write.
    pub(crate) async fn doom(&self, xid: Xid, reason: &str) -> bool {
        Branch::doom(
            self,
            Ending::Recorded,
            xid,
            format!("{LOST_WRITES}{reason}"),
        )
        .await
    }
}

/// Converts the commit deadline, `give_up` after `sent`, into a duration since BEGIN. `begun` is
/// when the response to BEGIN was received.
pub(crate) fn left(begun: Instant, sent: Instant, give_up: Duration) -> Duration {
    // The transaction began before the response to BEGIN arrived, so the deadline errs on the early
    // side.
    let after = sent.saturating_duration_since(begun) + give_up;
    after.saturating_sub(begun.saturating_duration_since(sent))
}
