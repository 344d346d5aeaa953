//! Prepares a branch at the end of phase one, and builds the message that ends it.

use accede_proto::Xid;
use bytes::Bytes;
use sqlx::MySql;

use super::{XaName, detach::PREPARE_DETACHED, open::Local};
use crate::{
    at::mysql::quote_qualified,
    error::Error,
    limits,
    registrar::RowLocks,
    store::{
        mariadb::{
            AtPool, Branch,
            branch::{in_time, not_committed, send_commit},
            connection::PooledConnection,
            session::XA_SETTINGS,
        },
        phase_two::finish::BranchKey,
        tables::own_tables::OwnTables as _,
        transaction::watch::Watch,
        xa::{
            COMMITTED,
            open::{self, End, Joined},
        },
    },
};

/// Register, write the fence's row, prepare: rule by rule so that a cancelled or failed step
/// leaves the coordinator knowing the truth.
pub(in crate::store::mariadb) async fn prepare(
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

/// The last message of a branch.
pub(super) struct FinalMessage<'b> {
    pub(super) key: BranchKey,
    pub(super) name: &'b XaName,
    /// The session's number in the database.
    pub(super) backend: Option<i64>,
    /// The time of the fence's row, which is refused when it is too late.
    pub(super) created: String,
}

impl FinalMessage<'_> {
    /// Sends it. On an error: whether the branch certainly did not end so; then it is still to be
    /// rolled back.
    pub(super) async fn send(
        self,
        pool: &AtPool,
        pooled: &mut PooledConnection,
        end: End,
    ) -> Result<(), (sqlx::Error, bool)> {
        let name = self.name;
        let is_detached = pool.xa_known().detaches(pool);
        // How many statements come before the one that counts.
        let (before, ends) = match end {
            End::Prepare if is_detached => {
                let prepare = format!("XA END {name}; {PREPARE_DETACHED} {name}; {XA_SETTINGS}");
                (2, prepare)
            }
            // A session that nobody hears of any more must not keep what it prepared.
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
        let sent = send_commit(pooled.get(), message, before, self.backend);
        let watch = Watch::new(pool, Some(self.key.xid), self.backend);
        watch.over(sent).await?;
        match end {
            // Before anybody is told, for the order may come at once.
            End::Prepare if !is_detached => pool.parked().park(self.key, pooled.take()),
            End::Prepare | End::CommitOnePhase => {
                pooled.session().xa = None;
                pooled.clean();
            }
        }
        Ok(())
    }
}
