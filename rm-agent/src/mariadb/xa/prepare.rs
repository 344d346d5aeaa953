//! Prepares an XA branch at the end of phase one, and builds the SQL that prepares it or commits it
//! in one phase.

use accede_proto::Xid;
use bytes::Bytes;
use sqlx::MySql;

use super::{XaName, detach::PREPARE_DETACHED, open::Local};
use crate::{
    at::mysql::quote_qualified,
    clock,
    engine::{
        phase_two::finish::BranchKey,
        tables::own_tables::OwnTables as _,
        transaction::watch::Watch,
        xa::{
            COMMITTED,
            open::{self, End, Joined},
        },
    },
    error::Error,
    limits,
    mariadb::{
        AtPool, Branch,
        branch::{in_time, not_committed, send_commit},
        connection::PooledConnection,
        session::XA_SETTINGS,
    },
    registrar::RowLocks,
};

/// Registers the branch, writes its fence row and prepares it. The steps are ordered so that the
/// coordinator learns the true outcome even if a step is canceled or fails.
pub(in crate::mariadb) async fn prepare(
    pool: &AtPool,
    pooled: &mut PooledConnection,
    xid: Xid,
    branch: &Branch,
    row_locks: RowLocks,
) -> Result<(), Error> {
    let Some(name) = pooled.session().xa.clone() else {
        return Err(Error::Broken {
            reason: "it was not begun as a branch".to_owned(),
        });
    };
    let token = Bytes::copy_from_slice(&name.token().to_be_bytes());
    let joined = open::register(pool, xid, row_locks, token, branch.wait_limit());
    let joined = match joined.await {
        Ok(joined) => joined,
        Err(refused) => {
            let _ = pooled.roll_back().await;
            return Err(refused.into());
        }
    };
    let session = branch.session();
    if joined.stays_open() {
        let local = Local {
            pooled: pooled.take(),
            name,
            begun: branch.begun.expect("an open branch has begun"),
            session: session.clone(),
            sent: joined.sent,
            give_up: joined.give_up,
        };
        joined.keep(pool, local);
        return Ok(());
    }
    let Joined {
        key,
        mut outcome,
        sent,
        give_up,
        ..
    } = joined;
    let last = FinalMessage {
        key,
        name: &name,
        backend: session.backend,
        created: in_time(session, branch.left(sent, give_up)),
    };
    outcome.sent = true;
    let prepared = last.send(pool, pooled, End::Prepare).await;
    let prepared = prepared.map_err(|failed| not_committed(xid, failed));
    outcome.settle(pooled, prepared).await
}

/// The SQL, sent in one round trip, that prepares a branch or commits it in one phase.
pub(super) struct FinalMessage<'b> {
    pub(super) key: BranchKey,
    pub(super) name: &'b XaName,
    /// The session's `CONNECTION_ID()`.
    pub(super) backend: Option<i64>,
    /// The SQL expression for the fence row's timestamp. It makes the insert fail after the
    /// deadline.
    pub(super) created: String,
}

impl FinalMessage<'_> {
    /// Sends the SQL that prepares or commits the branch. An error comes with whether the SQL
    /// certainly had no effect, in which case the branch must still be rolled back.
    pub(super) async fn send(
        self,
        pool: &AtPool,
        pooled: &mut PooledConnection,
        end: End,
    ) -> Result<(), (sqlx::Error, bool)> {
        let name = self.name;
        let is_detached = pool.xa_known().detaches(pool);
        // `before` counts the statements that precede the one which prepares or commits.
        let (before, ends) = match end {
            End::Prepare if is_detached => {
                let prepare = format!("XA END {name}; {PREPARE_DETACHED} {name}; {XA_SETTINGS}");
                (2, prepare)
            }
            // If the agent stops responding, the server must end the session to release the
            // transaction.
            End::Prepare => {
                let silence = limits::XA_SESSION_SILENCE.as_secs().max(1);
                let prepare = format!(
                    "SET SESSION wait_timeout = {silence}; XA END {name}; XA PREPARE {name}"
                );
                (3, prepare)
            }
            End::CommitOnePhase => {
                let commit = format!("XA END {name}; XA COMMIT {name} ONE PHASE; {XA_SETTINGS}");
                (2, commit)
            }
        };
        let message = format!(
            "INSERT INTO {} (xid, branch_id, status, resource, created) \
             VALUES ({}, {}, {COMMITTED}, {}, {}); {ends}",
            quote_qualified(pool.database(), "accede_fence"),
            self.key.xid_column(),
            self.key.branch_column(),
            MySql::text(pool.resource()),
            self.created,
        );
        let began = clock::now();
        let sent = send_commit(pooled.get(), message, before, self.backend);
        let watch = Watch::new(pool, Some(self.key.xid), self.backend);
        watch.over(sent).await?;
        match end {
            // Store the connection for the phase-two order before reporting success, because the
            // order may arrive immediately.
            End::Prepare if !is_detached => pool.parked().park(self.key, pooled.take()),
            End::Prepare | End::CommitOnePhase => {
                pooled.session().xa = None;
                pooled.clean();
            }
        }
        pool.confirm_if_slow(began).await
    }
}
