//! Lets the proxy's clients wait for the rows that held sessions hide.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use accede_proto::{
    Xid,
    rows::{Footprint, Hiders, Proof},
    v1::RowSet,
};
use sqlx::Postgres;

use super::{Proxied, inquiries::relayed};
use crate::{
    engine::searches::{Text, Values},
    error::Error,
    limits,
};

pub(super) fn values(bound: Option<(&[u8], &[u8])>) -> Values<Postgres> {
    let values = bound.and_then(|(types, values)| relayed(types, values));
    Values::Relayed(values.unwrap_or_default())
}

impl Proxied {
    /// The rows of a statement that this role runs. `bound` has the parameter types of its Parse and the
    /// values of its Bind, unless it was sent as text.
    pub async fn footprint(
        &self,
        sql: &[u8],
        bound: Option<(&[u8], &[u8])>,
        role: &Arc<str>,
    ) -> Footprint {
        if !self.pool.guards_searches() {
            return Footprint::default();
        }
        let sql = (sql.len() <= limits::MAX_DESCRIBED_BYTES).then(|| String::from_utf8_lossy(sql));
        let text = Text {
            sql: sql.as_deref(),
            is_prepared: bound.is_some(),
            role: Some(role),
            follows_cascades: true,
        };
        let plan = self.pool.search_plan(text).await;
        plan.footprint(&values(bound))
    }

    /// Precedes the acknowledgment of a local commit that has changed these rows.
    ///
    /// # Errors
    /// If the coordinator has not confirmed the report within `patience`.
    pub async fn report_hidden(
        &self,
        xid: Xid,
        rows: Vec<RowSet>,
        patience: Duration,
    ) -> Result<(), Error> {
        Ok(self.pool.report_hidden(xid, rows, patience).await?)
    }

    /// The transactions that hide some of these rows, or have done so after the time `since`. Returns `None`
    /// if the coordinator cannot be asked.
    pub async fn hiders(&self, rows: &[RowSet], since: Instant) -> Option<Hiders> {
        self.pool.hiders(rows, since).await
    }

    /// The same for the present, without those that a proof rules out.
    pub async fn present_hiders(
        &self,
        xid: Option<Xid>,
        rows: &[RowSet],
        proofs: &[Proof],
    ) -> Option<Hiders> {
        self.pool.present_hiders(xid, rows, proofs).await
    }

    /// Follows a write of these rows that has met a duplicate key, in a transaction that began at this time.
    /// The error's `detail` looks like `Key (number)=(7) already exists`.
    pub async fn note_duplicate(&self, began: (Xid, Instant), rows: Vec<RowSet>, detail: &str) {
        let key = detail
            .split_once(")=(")
            .and_then(|(start, _)| start.split_once('('));
        let names = key.into_iter().flat_map(|(_, names)| names.split(", "));
        let names = Vec::from_iter(names.map(|name| name.trim_matches('"')));
        self.pool.note_duplicate(began, rows, &names).await;
    }

    /// Waits for some of those on behalf of a global transaction, or else of a process of the server. Returns one that
    /// has outlasted the limit.
    ///
    /// # Errors
    /// If the coordinator cannot be reached.
    pub async fn await_hiders(
        &self,
        searcher: (Option<Xid>, u32),
        hiders: &Hiders,
        limit: Duration,
    ) -> Result<Option<Xid>, Error> {
        Ok(self.pool.await_hiders(searcher, hiders, limit).await?)
    }
}
