//! Begins a local transaction on a connection that may have died since its last use.

use super::{AtConnection, AtPool, connection::PooledConnection, session, xa};
use crate::{
    engine::{transaction::modes::Modes, xa::Ending},
    error::Error,
};

/// Adds the isolation level and access mode in `modes` to `message`, the SQL that starts a
/// transaction.
fn with_modes(message: String, modes: Modes) -> String {
    const START: &str = "START TRANSACTION";
    if modes == Modes::default() {
        return message;
    }
    let isolation = modes
        .isolation
        .map(|level| format!("SET TRANSACTION {level}; "));
    let access = if modes.read_only { " READ ONLY" } else { "" };
    let start = format!("{}{START}{access}", isolation.unwrap_or_default());
    message.replacen(START, &start, 1)
}

impl AtConnection {
    /// Begins a branch's local transaction, with all its settings, in one round trip.
    pub(super) async fn begin_as_branch(&mut self) -> Result<(), sqlx::Error> {
        let branch = self.branch.as_ref().expect("only called for a branch");
        let is_ordinary = branch.is_ordinary();
        if self.modes.reads_uncommitted() && !is_ordinary {
            let reason = "a branch cannot use READ UNCOMMITTED; use READ COMMITTED or higher";
            return Err(Error::Configuration(reason.to_owned()).into());
        }
        // The lock timeout is in whole seconds. Use at least one, because zero would not wait at
        // all.
        let seconds = branch.lock_wait().as_secs().max(1);
        if let Some(extent) = self.pooled.session().lent {
            return self.begin_lent(extent, seconds).await;
        }
        let checkout = self.pooled.checkouts();
        let row = match (branch.ending, branch.xid) {
            (Ending::Prepared, Some(xid)) => {
                let message = |name: &_| session::begin_beside_at(seconds, name);
                xa::begin(&self.pool, &mut self.pooled, xid, message).await?
            }
            _ => {
                let modes = self.modes;
                let send = self
                    .pooled
                    .first(self.pool.sqlx_pool(), |connection, known| {
                        let message = match known.still_checked(checkout) {
                            checked if is_ordinary => session::begin_ordinary(checked.is_some()),
                            Some(_) => session::begin_unchecked(seconds),
                            None => session::begin(seconds),
                        };
                        Box::pin(session::send(connection, with_modes(message, modes)))
                    });
                let row = send.await?;
                self.pooled.session().has_modes |= modes != Modes::default();
                row
            }
        };
        // Read the connection's checkout count again, because a lost connection may just have been
        // replaced by another one from the pool.
        let checkout = self.pooled.checkouts();
        let unchanged = self.pooled.session().still_checked(checkout);
        self.pooled.session().checked = None;
        let session = match row {
            Some(row) => match session::read(&row, self.pool.database()) {
                Err(Error::Configuration(_)) if is_ordinary => {
                    self.own_branch().plans_nothing = true;
                    return Ok(());
                }
                session => session?,
            },
            None => unchanged.ok_or(sqlx::Error::RowNotFound)?,
        };
        self.pooled.session().checked = Some((session.for_next_branch(), checkout));
        self.own_branch().begin(session);
        Ok(())
    }
}

/// Opens a local transaction that is not a branch.
pub(super) async fn begin_non_branch(
    pooled: &mut PooledConnection,
    pool: &AtPool,
    only_reads: bool,
    modes: Modes,
) -> Result<(), sqlx::Error> {
    let message = if only_reads {
        session::BEGIN_READ_ONLY
    } else {
        "START TRANSACTION"
    };
    let message = with_modes(message.to_owned(), modes);
    pooled.session().checked = None;
    pooled
        .first(pool.sqlx_pool(), |connection, _| {
            Box::pin(session::send(connection, message.clone()))
        })
        .await?;
    pooled.session().only_reads = only_reads;
    Ok(())
}
