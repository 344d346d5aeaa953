//! Makes SKIP LOCKED pass over undecided rows too, so that one such job does not stop a queue.
//!
//! Before the statement runs, the agent reads the keys of those rows from the undo records, and adds
//! a condition that excludes them. Dropping rows from the result instead would be too late: LIMIT has
//! counted them by then, a write has changed them, and their locks obstruct the undo.

use std::collections::BTreeSet;

use accede_proto::Xid;

use super::{AtPool, dialect::Dialect};

impl<DB: Dialect> AtPool<DB> {
    /// Selects the writers of undo records whose rows a statement under `own` must skip. A record
    /// outlives its transaction's commit, so only the coordinator can tell.
    pub(crate) async fn undecided_among(
        &self,
        writers: Vec<i64>,
        own: Option<Xid>,
    ) -> BTreeSet<i64> {
        let xids = writers.into_iter().map(i64::cast_unsigned);
        let mut others = BTreeSet::from_iter(xids.filter_map(Xid::from_u64));
        others.retain(|xid| Some(*xid) != own);
        if !others.is_empty() {
            let asked = Vec::from_iter(others.iter().copied());
            for xid in self.registrar().settled(self.resource(), &asked).await {
                others.remove(&xid);
            }
        }
        others
            .iter()
            .map(|xid| xid.as_u64().cast_signed())
            .collect()
    }
}
