//! Finds and awaits the transactions whose uncommitted rows a statement would miss, in held sessions and XA.
//!
//! Nobody else can read such rows, so each local commit reports the [values that its statements
//! show](super::footprint) to the coordinator, which compares them with a search's. A writer's rows stay
//! hidden until it has committed, so a question before the statement is enough.

use std::{
    hash::{DefaultHasher, Hash as _, Hasher as _},
    time::{Duration, Instant},
};

use accede_proto::{
    Xid,
    rows::{Hider, Hiders, Proof},
    v1::{
        AskWriters, AwaitWriters, DuplicateMet, RowSet, RowsHidden, branch_request::Body,
        row_set::Form,
    },
};

use super::{
    AtPool, Author, Dialect, Reader, Searcher, Statement, footprint::column_hash, view::Window,
    waiting::Waiting,
};
use crate::{clock, context::Kind, limits, registrar::Refused};

fn tables_of(rows: &[RowSet]) -> Vec<String> {
    let mut tables = Vec::from_iter(rows.iter().map(|it| it.table.clone()));
    tables.sort_unstable();
    tables.dedup();
    tables
}

pub(super) fn identity(rows: &[RowSet]) -> u64 {
    let mut hasher = DefaultHasher::new();
    for set in rows {
        (&set.table, set.form, &set.columns).hash(&mut hasher);
        set.known
            .iter()
            .for_each(|it| (it.name, &it.values).hash(&mut hasher));
    }
    hasher.finish()
}

impl<DB: Dialect> AtPool<DB> {
    /// Precedes the acknowledgment of a local commit. It waits for a lost coordinator up to `patience`.
    pub(crate) async fn report_hidden(
        &self,
        xid: Xid,
        rows: Vec<RowSet>,
        patience: Duration,
    ) -> Result<(), Refused> {
        let (tables, resource) = (tables_of(&rows), self.resource());
        let report = RowsHidden {
            resource: resource.to_owned(),
            xid: xid.as_u64(),
            rows,
        };
        self.registrar()
            .report(Body::RowsHidden(report), patience)
            .await?;
        if tables.contains(&String::new()) {
            self.quiet_tables().note_all_written(resource);
        } else {
            (self.quiet_tables()).note_written(resource, tables.iter().map(String::as_str));
        }
        Ok(())
    }

    /// The transactions that hide some of these rows, or have done so after the time `since`. Returns `None`
    /// if the coordinator cannot be asked.
    pub(crate) async fn hiders(&self, rows: &[RowSet], since: Instant) -> Option<Hiders> {
        self.ask_hiders(rows, Some(since), None).await
    }

    pub(super) async fn ask_hiders(
        &self,
        rows: &[RowSet],
        since: Option<Instant>,
        queued: Option<(Xid, u64)>,
    ) -> Option<Hiders> {
        let (tables, until) = (tables_of(rows), clock::now());
        let from = since.unwrap_or(until);
        self.renew_quiet(&tables);
        if self.was_quiet(&tables, Window { from, until }).await {
            return Some(Hiders::default());
        }
        let question = AskWriters {
            rows: rows.to_vec(),
            watched: tables,
            xid: queued.map_or(0, |it| it.0.as_u64()),
            search: queued.map_or(0, |it| it.1),
            ..AskWriters::default()
        };
        let mut attempts = 0;
        let (answer, least, most) = loop {
            let within = since.map(|at| clock::now() - at + limits::WRITERS_PATIENCE);
            let (answer, asked) = self
                .ask_writers(question.clone(), within.unwrap_or_default())
                .await?;
            // The coordinator has answered at some time between `asked` and now. So a slow answer can leave
            // open whether rows became visible before `since` or after it.
            let (least, most) = (asked - from, clock::now() - from);
            let mut ages = answer.hiders.iter().filter_map(|it| it.visible_us_ago);
            let is_unclear = ages.any(|age| (least..most).contains(&Duration::from_micros(age)));
            attempts += 1;
            if since.is_none() || !is_unclear || attempts == limits::DATING_ATTEMPTS {
                break (answer, least, most);
            }
        };
        let mut hiders = Hiders {
            is_incomplete: since.is_some() && Duration::from_micros(answer.remembered_us) < most,
            search: queued.map_or(0, |it| it.1),
            must_queue: answer.must_queue,
            list: Vec::new(),
        };
        for hider in answer.hiders {
            let visible_for = hider.visible_us_ago.map(Duration::from_micros);
            if visible_for.is_none_or(|time| time <= most) {
                hiders.list.push(Hider {
                    xid: Xid::from_u64(hider.xid)?,
                    table: hider.table,
                    is_assumed: hider.is_assumed,
                    is_visible: visible_for.is_some(),
                    has_committed: visible_for.is_some() || hider.is_committing,
                    was_hidden: Duration::from_micros(hider.age_us) >= least
                        && visible_for.is_none_or(|time| time <= least),
                });
            }
        }
        Some(hiders)
    }

    /// Like [`hiders`](Self::hiders) for the present, but without those that a proof rules out. That spares a
    /// search by key the wait for all rows whose keys the server has generated.
    pub(crate) async fn present_hiders(
        &self,
        xid: Option<Xid>,
        rows: &[RowSet],
        proofs: &[Proof],
    ) -> Option<Hiders> {
        let queued = xid.map(|xid| (xid, identity(rows)));
        let hiders = self.ask_hiders(rows, None, queued).await?;
        self.without_proven(hiders, (rows, proofs), queued).await
    }

    pub(super) async fn without_proven(
        &self,
        hiders: Hiders,
        (rows, proofs): (&[RowSet], &[Proof]),
        queued: Option<(Xid, u64)>,
    ) -> Option<Hiders> {
        let mut left = rows.to_vec();
        for Proof { rows, query } in proofs {
            if hiders.list.iter().any(|it| it.table == rows.table) && left.contains(rows) {
                let found = self
                    .look_up(Statement::text(query.clone()), Author::Agent)
                    .await;
                let is_proven = found.is_ok_and(|found| !found.is_empty());
                left.retain(|it| !(is_proven && it == rows));
            }
        }
        match left.len() {
            0 => Some(Hiders::default()),
            count if count == rows.len() => Some(hiders),
            _ => self.ask_hiders(&left, None, queued).await,
        }
    }

    /// Follows a write of these rows whose values in the columns of a `key` were taken. If that is by a row
    /// which was hidden after the transaction `began`, another attempt may choose other values.
    pub(crate) async fn note_duplicate(
        &self,
        (xid, began): (Xid, Instant),
        written: Vec<RowSet>,
        key: &[&str],
    ) {
        let (key, mut rows) = (
            Vec::from_iter(key.iter().map(|it| column_hash(it))),
            Vec::new(),
        );
        for mut set in written.into_iter().filter(|it| it.form() != Form::Replaced) {
            set.known.retain(|column| key.contains(&column.name));
            (set.columns, set.has_all_columns) = (key.clone(), key.is_empty());
            let with_form = |form: Form| RowSet {
                form: form.into(),
                ..set.clone()
            };
            rows.extend([Form::Inserted, Form::Updated].map(with_form));
        }
        if !rows.is_empty()
            && let Some(hiders) = self.hiders(&rows, began).await
            && hiders
                .list
                .iter()
                .any(|it| it.has_committed && it.xid != xid)
        {
            let (resource, xid) = (self.resource().to_owned(), xid.as_u64());
            let report = Body::DuplicateMet(DuplicateMet { resource, xid });
            // Without the report, the error merely reaches the application.
            let _ = self
                .registrar()
                .report(report, limits::WRITERS_PATIENCE)
                .await;
        }
    }

    pub(super) fn request_for_hiders(&self, xid: Option<Xid>, hiders: &Hiders) -> AwaitWriters {
        AwaitWriters {
            resource: self.resource().to_owned(),
            xid: xid.map_or(0, Xid::as_u64),
            writers: hiders.list.iter().map(|it| it.xid.as_u64()).collect(),
            search: hiders.search,
            table: hiders
                .list
                .first()
                .map(|it| it.table.clone())
                .unwrap_or_default(),
            until_undone: true,
            until_visible: true,
            ..AwaitWriters::default()
        }
    }

    /// Waits until these transactions hide no rows, or wait for the searcher, which is a global transaction
    /// or else the database's process `pid`. Returns one that has outlasted the limit.
    pub(crate) async fn await_hiders(
        &self,
        (xid, pid): (Option<Xid>, u32),
        hiders: &Hiders,
        limit: Duration,
    ) -> Result<Option<Xid>, Refused> {
        let searcher = Searcher {
            kind: Kind::of_client(xid),
            wait_limit: limit,
            reader: Reader::default(),
        };
        let request = AwaitWriters {
            pid: if xid.is_none() { pid } else { 0 },
            ..self.request_for_hiders(xid, hiders)
        };
        let left = Waiting::new(limit, limit)
            .wait((self, &searcher), request)
            .await?;
        let first = left.undecided.first().filter(|_| !left.is_searcher_decided);
        Ok(first.copied().and_then(Xid::from_u64))
    }
}
