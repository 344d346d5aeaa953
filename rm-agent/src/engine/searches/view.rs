//! What a local transaction's statements can see: the rows of which time, and which of its own.

use std::{collections::BTreeSet, time::Instant};

use tokio::sync::OnceCell;

use super::{Plan, writers::Listing};
use crate::{at::access::Syntax, clock, context::Kind, registrar::Refused};

/// The time in which a statement has taken its snapshot.
#[derive(Clone, Copy, Debug)]
pub(super) struct Window {
    pub(super) from: Instant,
    pub(super) until: Instant,
}

impl Window {
    pub(super) fn now() -> Self {
        let now = clock::now();
        Self {
            from: now,
            until: now,
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct View {
    /// The transaction has taken no snapshot before this time.
    opened: Option<Instant>,
    /// It had taken one by this time.
    fixed: Option<Instant>,
    /// The tables that it may have written, as in [`Plan::tables`].
    written: BTreeSet<String>,
    pub(super) holds_locks: bool,
    /// Present if it has locked the whole database. The undecided branches then stay the same, and are listed once.
    pub(super) exclusive: Option<OnceCell<Listing>>,
    /// Why it must not write: its snapshot lacks rows that an ordinary query has sought.
    outdated: Option<Refused>,
}

/// Whether a statement sees its transaction's snapshot, if that keeps one. InnoDB's writes see the latest rows.
fn sees_snapshot(plan: &Plan, syntax: Syntax) -> bool {
    let search = &plan.search;
    match syntax {
        Syntax::Postgres => true,
        Syntax::MySql => search.reads_snapshot && search.mentions.written.is_empty(),
        Syntax::Sqlite => false,
    }
}

impl View {
    /// That of a transaction which has just locked the whole database.
    pub(crate) fn exclusive() -> Self {
        Self {
            holds_locks: true,
            exclusive: Some(OnceCell::new()),
            ..Self::default()
        }
    }

    /// Notes that the transaction may take its snapshot from this time on.
    pub(crate) fn open(&mut self, at: Instant) {
        self.opened = Some(self.opened.map_or(at, |opened| opened.min(at)));
    }

    /// Precedes each statement, after its waits.
    pub(crate) fn note(&mut self, plan: &Plan, syntax: Syntax) {
        let has_tables = plan.search.tables().next().is_some() || !plan.tables.is_empty();
        if sees_snapshot(plan, syntax) && (has_tables || syntax == Syntax::Postgres) {
            self.open(clock::now());
        }
        self.holds_locks |= plan.search.takes_locks;
        if !self.written.is_superset(&plan.written) {
            self.written.extend(plan.written.iter().cloned());
        }
    }

    /// The window of a statement that `began` then, and has returned its first result now.
    pub(super) fn window(
        &mut self,
        plan: &Plan,
        syntax: Syntax,
        began: Instant,
        keeps_snapshot: bool,
    ) -> Window {
        let now = clock::now();
        if !keeps_snapshot || !sees_snapshot(plan, syntax) {
            return Window {
                from: began,
                until: now,
            };
        }
        // InnoDB takes no snapshot for a query that needs no rows, such as one with `WHERE 1 = 0`.
        let needs_rows = || {
            let conditions = plan.scans().iter().flat_map(|scan| &scan.probe.conditions);
            !plan.search.takes_locks
                && conditions
                    .into_iter()
                    .all(|it| it.columns().next().is_some())
        };
        Window {
            from: self.opened.unwrap_or(began),
            until: match syntax {
                Syntax::MySql
                    if self.fixed.is_none() && !needs_rows() || plan.search.takes_locks =>
                {
                    now
                }
                _ => *self.fixed.get_or_insert(now),
            },
        }
    }

    /// The earliest time of a snapshot that the transaction has taken.
    pub(crate) fn opened(&self) -> Option<Instant> {
        self.opened
    }

    /// The same if the next statement would see that snapshot, provided that the transaction keeps it.
    pub(crate) fn snapshot_for(&self, plan: &Plan, syntax: Syntax) -> Option<Instant> {
        self.opened.filter(|_| sees_snapshot(plan, syntax))
    }

    /// Precedes a statement in XA, and takes the [check](super::AtPool::check_snapshot) of its snapshot. Ordinary
    /// work may go on until it `writes`, because a report is consistent in any snapshot.
    pub(crate) fn admit(
        &mut self,
        check: Result<(), Refused>,
        kind: Kind,
        writes: bool,
    ) -> Result<(), Refused> {
        if kind.xid().is_some() {
            return check;
        }
        self.outdated = self.outdated.take().or(check.err());
        self.outdated.clone().filter(|_| writes).map_or(Ok(()), Err)
    }

    pub(crate) fn is_outdated(&self) -> bool {
        self.outdated.is_some()
    }

    /// Whether the transaction keeps a snapshot that it has already taken.
    pub(super) fn is_fixed(&self) -> bool {
        self.fixed.is_some()
    }

    /// Whether a table may have rows that only this transaction sees.
    pub(super) fn has_written(&self, table: &str) -> bool {
        self.written.contains("") || self.written.contains(&table.to_ascii_lowercase())
    }
}
