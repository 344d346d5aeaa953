//! Undoes the branches that a development coordinator has left behind.

use accede_proto::Xid;
use sqlx::{Executor, FromRow, MySql, Sqlite};

use super::{
    adopt::{unattached, unattached_postgres},
    database::{BranchKey, Database, PhaseTwoError, UndoPolicy},
};
use crate::{
    engine::{
        AtPool,
        phase_two::finish::PhaseTwo,
        schema::{Kind, kind},
    },
    error::{Error, failed_while},
};

/// An older transaction may have written a row last, so the order is by time, not by XID.
const NEWEST_FIRST: &str = "SELECT xid, branch_id FROM undo_log WHERE log_status = 0 \
                            ORDER BY log_created DESC, branch_id DESC";

/// What became of the undo records.
#[derive(Debug, Default)]
pub struct Abandoned {
    /// Number of branches that were undone.
    pub undone: u64,
    /// Why each of the other branches could not be undone. Their rows stay as they are.
    pub kept: Vec<String>,
}

/// Undoes the branches that some transactions have in a database. No coordinator may still be
/// finishing them.
///
/// # Errors
/// If the database is unreachable, or a row stays locked.
pub async fn undo_abandoned(url: &str, xids: &[Xid]) -> Result<Abandoned, Error> {
    match kind(url)? {
        Kind::Postgres => undo(&unattached_postgres(url)?, xids).await,
        Kind::MariaDb => undo(&unattached::<MySql>(url)?, xids).await,
        Kind::Sqlite => undo(&unattached::<Sqlite>(url)?, xids).await,
    }
}

async fn undo<DB: PhaseTwo>(pool: &AtPool<DB>, xids: &[Xid]) -> Result<Abandoned, Error>
where
    for<'c> &'c mut DB::Connection: Executor<'c, Database = DB>,
    for<'r> (i64, i32): FromRow<'r, DB::Row>,
{
    let failed = |error: PhaseTwoError| failed_while("undoing old branches", error.to_string());
    let rows = sqlx::raw_sql(NEWEST_FIRST).fetch_all(pool.phase_two());
    let rows = rows.await.map_err(Error::database("reading undo_log"))?;
    let key = |row| {
        let (xid, branch) = <(i64, i32)>::from_row(row).ok()?;
        Some(BranchKey {
            xid: Xid::from_u64(xid.try_into().ok()?)?,
            branch: branch.try_into().ok()?,
        })
    };
    let mut branches: Vec<_> = rows.iter().filter_map(key).collect();
    branches.retain(|branch| xids.contains(&branch.xid));
    let database: &dyn Database = pool;
    let mut abandoned = Abandoned::default();
    for branch in branches {
        match database.roll_back(branch, true, UndoPolicy::Check).await {
            Ok(()) => abandoned.undone += 1,
            Err(PhaseTwoError::Stuck { reason, .. }) => {
                let accept = database.roll_back(branch, true, UndoPolicy::AcceptCurrent);
                accept.await.map_err(failed)?;
                abandoned.kept.push(reason);
            }
            Err(error) => return Err(failed(error)),
        }
    }
    Ok(abandoned)
}
