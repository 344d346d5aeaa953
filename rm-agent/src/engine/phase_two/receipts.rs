//! Keeps the proof that a branch has committed, and finds the branches whose proof is gone.
//!
//! An XA branch has its own row in `accede_fence`. An AT branch leaves nothing once its undo record is deleted, so
//! each batch of deletes writes a *receipt* there. Its payload lists the branches, with 8 bytes for the XID and 4
//! for the number, both big-endian. Its key has the highest of those XIDs, and a number that no branch has.

use std::collections::BTreeSet;

use accede_proto::Xid;
use bytes::{Buf as _, BufMut as _};
use sqlx::Pool;

use super::finish::{BranchKey, PhaseTwoError};
use crate::{
    engine::{pool::AtPool, tables::own_tables::OwnTables, xa::COMMITTED},
    limits,
};

/// The `status` of a receipt.
const RECEIPT: i16 = 6;
const FIRST_RECEIPT_NUMBER: u32 = 1 << 30;

/// A new key for the receipt of these branches.
pub(crate) fn key_for(branches: &[BranchKey]) -> Option<BranchKey> {
    Some(BranchKey {
        xid: branches.iter().max()?.xid,
        branch: rand::random_range(FIRST_RECEIPT_NUMBER..2 * FIRST_RECEIPT_NUMBER),
    })
}

pub(super) fn insert<DB: OwnTables>(
    pool: &AtPool<DB>,
    receipt: BranchKey,
    branches: &[BranchKey],
) -> String {
    let mut payload = Vec::new();
    for key in branches {
        payload.put_u64(key.xid.as_u64());
        payload.put_u32(key.branch);
    }
    format!(
        "INSERT INTO accede_fence (xid, branch_id, status, resource, created, payload) \
         VALUES ({}, {}, {RECEIPT}, {}, {}, {})",
        receipt.xid_column(),
        receipt.branch_column(),
        DB::text(pool.resource()),
        DB::NOW,
        DB::bytes(&payload)
    )
}

fn listed(mut payload: &[u8]) -> impl Iterator<Item = BranchKey> {
    std::iter::from_fn(move || {
        Some(BranchKey {
            xid: Xid::from_u64(payload.try_get_u64().ok()?)?,
            branch: payload.try_get_u32().ok()?,
        })
    })
}

/// Returns those of these branches whose commit nothing proves. The receipt `ignored` does not count.
pub(crate) async fn unproven<DB: OwnTables>(
    pool: &Pool<DB>,
    mut branches: BTreeSet<BranchKey>,
    ignored: Option<BranchKey>,
) -> Result<BTreeSet<BranchKey>, PhaseTwoError> {
    let mut after = (0, 0);
    while let Some(first) = branches.first() {
        let (xid, branch) = after.max((first.xid_column(), 0));
        let query = format!(
            "SELECT xid, branch_id, CASE WHEN status = {RECEIPT} THEN payload END FROM accede_fence \
             WHERE xid >= {xid} AND (xid > {xid} OR branch_id > {branch}) AND status IN ({COMMITTED}, {RECEIPT}) \
             ORDER BY xid, branch_id LIMIT {}",
            limits::PHASE_TWO_BATCH
        );
        let failure = |error| DB::failure(&error);
        let rows = DB::query_pool(pool, query).await.map_err(failure)?;
        for row in &rows {
            let number = |column| DB::read_int(row, column).map_err(failure);
            after = (number(0)?, number(1)?);
            let key = BranchKey::read(after.0, after.1);
            if key != ignored {
                let payload = DB::read_bytes(row, 2).map_err(failure)?.unwrap_or_default();
                for proven in key.into_iter().chain(listed(&payload)) {
                    branches.remove(&proven);
                }
            }
        }
        if rows.len() < limits::PHASE_TWO_BATCH {
            break;
        }
    }
    Ok(branches)
}
