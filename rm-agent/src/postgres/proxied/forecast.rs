//! Predicts a branch's row locks from the images that came with its statements, so that it can register
//! while the capture collects its changes.
//!
//! The undo record never comes from a forecast. If the collected changes need other locks, the
//! registration is withdrawn, which is safe because no COMMIT has been sent.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use parking_lot::Mutex;

use super::{Local, Request, commit::with_role_and_age, locked::needs_queries, pauses::Pauses};
use crate::{
    at::undo::Changes,
    postgres::capture::{notes, report::Report},
    registrar::RowLocks,
};

/// What earlier branches have shown about their tables, by oid.
#[derive(Debug, Default)]
pub(super) struct Forecasts {
    fingerprints: Mutex<HashMap<u32, i64>>,
    /// The tables of wrong forecasts, such as those with a deferred trigger that writes.
    wrong: Pauses,
}

pub(super) struct Forecast {
    pub(super) locks: RowLocks,
    /// Collects the changes, at less cost if they are as predicted.
    pub(super) collect: Request,
    tables: BTreeMap<u32, i64>,
}

impl Forecasts {
    pub(super) fn learn(&self, report: &Report<'_>) {
        self.fingerprints.lock().extend(&report.fingerprints);
    }

    pub(super) fn note_wrong(&self, forecast: &Forecast) {
        for &oid in forecast.tables.keys() {
            self.wrong.start(oid.into());
        }
    }
}

impl Local<'_> {
    /// Returns `None` if the branch has nothing to register, or if its commit must query one of its
    /// tables. Such a commit has to know whether the client has locked that table.
    pub(super) fn forecast(&self, images: &str) -> Option<Forecast> {
        let (known, pool) = (&self.proxied.forecasts, &self.proxied.pool);
        let mut tables = BTreeMap::new();
        let mut changes = Changes::default();
        notes::record_known(images, &mut changes, |oid| {
            let fingerprint = *known.fingerprints.lock().get(&oid)?;
            tables.insert(oid, fingerprint);
            let table = &pool.planner().cached_table((oid, fingerprint))?.table;
            (!needs_queries(table) && !known.wrong.has(oid.into())).then(|| Arc::clone(table))
        })?;
        let ids = Vec::from_iter(
            tables
                .iter()
                .map(|(oid, fingerprint)| format!("{oid} {fingerprint}")),
        );
        let values = vec![
            self.scope.text(),
            images.to_owned(),
            format!("{{{}}}", ids.join(",")),
            self.proxied.facts.get()?.schema.clone(),
        ];
        (!changes.is_empty()).then(|| Forecast {
            locks: RowLocks::from(&changes),
            collect: (with_role_and_age("collect_known($1, $2, $3, $4)"), values),
            tables,
        })
    }
}
