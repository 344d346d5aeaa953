//! Guards a row lock whose client expects READ COMMITTED, on a session with an older snapshot.
//!
//! The statements after the lock would not see what its last holder has committed. PostgreSQL notices
//! that only if the holder has changed the row, so the proxy looks for holders that have only locked it.

use super::{
    Connection, Step,
    batch::Check,
    checks::unsupported,
    reads::{Probing, Read},
};
use crate::postgres::held::{Host, Isolation, Sql};

const UNCHECKED: &str = "the proxy's --isolation gives the global transaction one snapshot, which \
    may hide what a row lock's last holder has committed; lock the rows of a table with a plain \
    SELECT, or use --reads wait instead";

const FAIL: &str = "DO $$ BEGIN RAISE serialization_failure USING MESSAGE = \
    'accede: another transaction has locked this row since the snapshot, which would hide its changes', \
    HINT = 'Retry the global transaction, or start the proxy with --reads wait instead of --isolation.'; END $$";

impl<H: Host> Connection<'_, H> {
    pub(super) fn locks_with_old_snapshot(&mut self, sql: &Sql) -> bool {
        let level = self.servers.held_level();
        sql.effects.locks_rows
            && level.is_some_and(|level| level > Isolation::ReadCommitted)
            && self.isolation() == Isolation::ReadCommitted
    }

    /// Locks the statement's rows ahead of it, and fails if another transaction may have held one of
    /// those locks since the snapshot.
    pub(super) async fn check_lockers(&mut self, read: Read<'_>) -> Step {
        match self.has_had_other_locker(read).await? {
            Some(true) => {
                self.servers.send_own(FAIL);
                self.settle().await
            }
            Some(false) => Ok(()),
            None => Err(unsupported(UNCHECKED).into()),
        }
    }

    /// Returns `None` if the proxy cannot tell, as for a lock in a function or through a view.
    async fn has_had_other_locker(&mut self, read: Read<'_>) -> Step<Option<bool>> {
        let sql = read.sql;
        let catalog = self.host.catalog();
        let locking = sql.locking.as_ref();
        let Some(locking) = locking.filter(|_| catalog.may_repeat(sql, &sql.text)) else {
            return Ok(None);
        };
        self.settle().await?;
        // After a local rollback, the locker that has rolled back may be this session itself.
        let transaction = self.servers.branch().and_then(|branch| branch.transaction);
        let counts_rollbacks = transaction.is_some_and(|it| !it.has_rolled_back);
        // The probe must not wait, because it would not see who held the lock meanwhile.
        let probing = match locking.nowait_at {
            Some(_) => Probing::LocksNowait,
            None => Probing::Locks,
        };
        let probe = locking.probe(sql, true, counts_rollbacks);
        match self.run_probe(&probe, read, probing).await? {
            Check::Found(count) => return Ok(Some(count != "0")),
            Check::Locked => {}
            _ => return Ok(None),
        }
        // A retry would fail again for as long as the holder has the lock.
        let waiting = locking.probe(sql, false, counts_rollbacks);
        self.run_probe(&waiting, read, Probing::Locks).await?;
        Ok(Some(true))
    }
}
