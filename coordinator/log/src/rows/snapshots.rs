//! Stores snapshots in parts, loads them, and trims the rows that they make unnecessary.

use prost::Message as _;

use super::connection::Connection;
use super::format::{self, Digest, Kind, Lead, Link, Row, SnapshotHead};
use super::instance::Instance;
use super::limits::TRIM_ROWS;
use super::tables::{SnapshotId, StoreError, StoredSnapshot};
use super::trouble::Trouble;
use crate::SNAPSHOTS_KEPT;

/// A state and the row up to which it goes.
pub(super) struct Base {
    pub(super) row: Row,
    /// `None` at the beginning of a log that was not restored.
    pub(super) snapshot: Option<(Lead, Vec<u8>)>,
}

/// Returns the head of a snapshot that has all its parts. Part 0 alone does not prove that: behind
/// a pooler, the server can change between two parts without an error.
fn complete(snapshot: &StoredSnapshot) -> Option<SnapshotHead> {
    let head = SnapshotHead::decode(snapshot.head.clone()?).ok()?;
    (snapshot.parts.checked_sub(1) == Some(head.parts)).then_some(head)
}

/// Lists all snapshots, newest first.
async fn list(database: &mut Connection) -> Result<Vec<StoredSnapshot>, StoreError> {
    let mut all = database.run(|db| db.snapshots()).await?;
    all.sort_by_key(|snapshot| std::cmp::Reverse(snapshot.id));
    Ok(all)
}

/// Whether all rows exist from the newest snapshot on, or from the beginning if there is none.
pub(super) async fn is_loadable(database: &mut Connection) -> Result<bool, StoreError> {
    let all = list(database).await?;
    let newest = all.iter().find(|one| complete(one).is_some());
    let from = newest.map_or(0, |one| one.id.idx);
    Ok(!database.run(|db| db.has_gap(from)).await?)
}

/// Finds the newest state from which the log can be applied.
pub(super) async fn load(database: &mut Connection, level: u32) -> Result<Base, Trouble> {
    let mut all = list(database).await?;
    loop {
        for (id, head) in all.iter().filter_map(|one| Some((one.id, complete(one)?))) {
            if head.lead.level > level {
                return Err(Trouble::NeedsUpgrade);
            }
            if let Some(base) = read(database, id, head).await? {
                return Ok(base);
            }
        }
        let first = database.run(|db| db.read(0, 1)).await?.pop();
        if let Some(row) = first.filter(|row| row.idx == 0) {
            let snapshot = None;
            return Ok(Base { row, snapshot });
        }
        let last = database.run(|db| db.last()).await?;
        // The leader may have replaced the snapshots while they were read.
        if std::mem::replace(&mut all, list(database).await?) == all {
            return Err(if last.is_some_and(|row| row.kind == Kind::RESTORED) {
                Trouble::Restoring
            } else {
                Trouble::damaged("accede_log_snapshot has no snapshot that fits accede_log")
            });
        }
    }
}

async fn read(
    database: &mut Connection,
    id: SnapshotId,
    head: SnapshotHead,
) -> Result<Option<Base>, StoreError> {
    let row = database.run(|db| db.read(id.idx, 1)).await?.pop();
    let Some(row) = row.filter(|row| row.idx == id.idx && row.chain.to_string() == head.chain)
    else {
        return Ok(None);
    };
    let mut content = Vec::new();
    for part in 1..=head.parts {
        match database.run(|db| db.part(id, part)).await? {
            Some(body) => content.extend_from_slice(&body),
            None => return Ok(None),
        }
    }
    if Digest::of(&[&content]) != id.digest {
        tracing::warn!(idx = id.idx, "skipping a damaged snapshot");
        return Ok(None);
    }
    let snapshot = Some((head.lead, content));
    Ok(Some(Base { row, snapshot }))
}

/// Writes a snapshot of the state up to the row `at`, and verifies that it is complete.
pub(super) async fn write(
    instance: &Instance,
    database: &mut Connection,
    at: Link,
    (digest, content): (Digest, &[u8]),
) -> Result<(), StoreError> {
    let (lead, part_bytes) = (instance.0.own.clone(), instance.0.config.part_bytes);
    let head = format::encode(&SnapshotHead {
        chain: at.chain.to_string(),
        parts: content.len().div_ceil(part_bytes) as u32,
        lead,
    });
    for (part, body) in (1..).zip(content.chunks(part_bytes)).chain([(0, &*head)]) {
        let put = database.with(body, |db, body| db.put_part(at, digest, part, body));
        put.await?;
    }
    let id = SnapshotId {
        idx: at.idx,
        digest,
    };
    let all = list(database).await?;
    if all
        .iter()
        .any(|one| one.id == id && complete(one).is_some())
    {
        Ok(())
    } else {
        Err(StoreError::outage(
            "it has not kept all parts of the snapshot",
        ))
    }
}

/// Deletes the rows and snapshots before the oldest snapshot that is kept. A later one stays even
/// if it looks incomplete, because the list may be out of date. Snapshots after the row `newest` do
/// not count: if they were left by a log that was dropped, they would take all rows with them.
///
/// The rows must always be a suffix of the log, because a deposed leader could append into a gap.
/// Each statement therefore checks that the last row of the one before, `trimmed`, is still gone.
/// Deleting from the very beginning each time would be simpler, but beside a long transaction it
/// would scan more and more dead rows.
pub(super) async fn trim(
    database: &mut Connection,
    newest: u64,
    trimmed: &mut Option<u64>,
) -> Result<(), StoreError> {
    let all = list(database).await?;
    let mut usable = all
        .iter()
        .filter(|one| one.id.idx <= newest && complete(one).is_some());
    let Some(kept) = usable.nth(SNAPSHOTS_KEPT - 1).map(|one| one.id) else {
        return Ok(());
    };
    loop {
        let after = *trimmed;
        let end = database.run(|db| db.batch_end(after, kept.idx, TRIM_ROWS));
        let Some(through) = end.await? else { break };
        if !database.run(|db| db.trim(after, through, kept)).await? {
            *trimmed = None;
            return Ok(());
        }
        *trimmed = Some(through);
    }
    for old in all.iter().filter(|one| one.id.idx < kept.idx) {
        let remove = database.run(|db| db.remove_snapshot(old.id, Some(kept)));
        remove.await?;
    }
    Ok(())
}
