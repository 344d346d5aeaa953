//! Makes a client's statements in XA mode wait for the rows that prepared branches hide.

use std::{sync::Arc, time::Instant};

use accede_proto::{rows::Footprint, v1::RowSet};
use sqlx::Postgres;

use super::{Proxied, Sent, Start, Tracker, hidden::values};
use crate::{
    context::Kind,
    engine::searches::{Searcher, StaleReads, Text, Values},
    error::Error,
};

/// A statement that has yet to wait.
pub(super) struct XaSearch {
    searcher: Searcher,
    rows: Rows,
    /// When its transaction has taken a snapshot, which it may keep.
    snapshot: Option<Instant>,
}

enum Rows {
    Known(Footprint),
    /// The catalog must be read first.
    Unplanned(Option<String>, bool, Values<Postgres>),
}

impl std::fmt::Debug for XaSearch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("XaSearch").finish_non_exhaustive()
    }
}

impl Tracker {
    pub(super) fn before_in_xa(&self, proxied: &Proxied, sent: Sent<'_>) -> Start {
        let wait_limit = self.cap(proxied.pool.lock_wait());
        let (pool, mut inquiries) = (&proxied.pool, self.inquiries.lock());
        let role = Arc::clone(&inquiries.role);
        let searcher = Searcher {
            kind: Kind::of_client(sent.xid),
            wait_limit,
            reader: inquiries.reader,
        };
        inquiries.xa_search = None;
        let Some(text) = sent.search_text(proxied, &role) else {
            drop(inquiries);
            if sent.is_write && pool.guards_searches() {
                let changed = Vec::from_iter(RowSet::in_all_forms(""));
                self.note_changes(
                    &searcher,
                    Footprint {
                        changed,
                        ..Footprint::default()
                    },
                );
            }
            return Start::Now;
        };
        let values = values(sent.values.map(|values| (sent.types, values)));
        let (snapshot, is_outdated) = (inquiries.view().opened(), inquiries.view().is_outdated());
        let rows = match pool
            .known_search_plan(text)
            .map(|plan| plan.footprint(&values))
        {
            Some(footprint)
                if !is_outdated && !pool.may_wait_in_xa(&footprint, &searcher, snapshot) =>
            {
                inquiries.stale_reads.note(&footprint, &searcher);
                drop(inquiries);
                self.note_changes(&searcher, footprint);
                return Start::Now;
            }
            Some(footprint) => Rows::Known(footprint),
            None => Rows::Unplanned(text.sql.map(str::to_owned), text.is_prepared, values),
        };
        inquiries.xa_search = Some(XaSearch {
            searcher,
            rows,
            snapshot,
        });
        Start::AfterWait
    }

    pub(super) async fn wait_in_xa(&self, proxied: &Proxied) -> Result<(), Error> {
        let (search, role) = {
            let mut inquiries = self.inquiries.lock();
            (inquiries.xa_search.take(), Arc::clone(&inquiries.role))
        };
        let Some(XaSearch {
            searcher,
            rows,
            snapshot,
        }) = search
        else {
            return Ok(());
        };
        let footprint = match rows {
            Rows::Known(footprint) => footprint,
            Rows::Unplanned(sql, is_prepared, values) => {
                let (sql, role) = (sql.as_deref(), Some(&role));
                let plan = proxied
                    .pool
                    .search_plan(Text {
                        sql,
                        is_prepared,
                        role,
                        follows_cascades: true,
                    })
                    .await;
                plan.footprint(&values)
            }
        };
        let missed = self
            .inquiries
            .lock()
            .stale_reads
            .note(&footprint, &searcher);
        if let Err(refused) = proxied.pool.check_stale_reads(missed, &searcher).await {
            self.inquiries.lock().stale_reads = StaleReads::default();
            return Err(refused.into());
        }
        let pool = &proxied.pool;
        let may_be_outdated = pool
            .before_xa_statement(&footprint, &searcher, snapshot)
            .await?;
        // The join may have told the isolation level only during the wait.
        let keeps_snapshot = self.inquiries.lock().keeps_snapshot;
        let check = match snapshot.filter(|_| may_be_outdated && keeps_snapshot) {
            Some(at) => {
                pool.check_snapshot(&Vec::from_iter(footprint.sought().cloned()), at)
                    .await
            }
            None => Ok(()),
        };
        let writes = !footprint.changed.is_empty();
        (self.inquiries.lock().view()).admit(check, searcher.kind, writes)?;
        self.note_changes(&searcher, footprint);
        Ok(())
    }
}
