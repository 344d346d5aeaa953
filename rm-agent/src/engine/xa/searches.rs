//! Makes the library's statements in XA [wait for the rows that prepared branches hide](crate::engine::searches).

use std::time::Instant;

use accede_proto::{rows::Footprint, v1::RowSet};
use futures_util::TryStreamExt as _;

use crate::{
    at::access::Syntax,
    context::Kind,
    engine::{
        dialect::Concurrent,
        pool::{AtPool, connection::PooledConnection},
        searches::{Plan, StaleReads, Text, View},
        transaction::statement::Statement,
    },
    error::Error,
    registrar::Refused,
};

/// What the earlier statements of a local transaction mean for its next search.
#[derive(Debug, Default)]
pub(super) struct Searches {
    stale_reads: StaleReads,
    view: View,
    /// The database has said that each statement gets a new snapshot.
    sees_latest_rows: bool,
    /// A query may have had an effect that the database does not report, so the branch must not commit as if it
    /// had only read.
    pub(super) has_unseen_effects: bool,
}

/// A snapshot that may lack some of the rows which a statement seeks.
pub(super) struct Suspect {
    footprint: Footprint,
    taken: Instant,
}

impl Searches {
    /// Precedes a statement, and returns the rows that it may change.
    pub(super) async fn wait<DB: Concurrent>(
        &mut self,
        (pool, kind): (&AtPool<DB>, Kind),
        statement: &Statement<DB>,
    ) -> Result<(Vec<RowSet>, Option<Suspect>), Error> {
        let Some(searcher) = pool.searcher(kind) else {
            return Ok((Vec::new(), None));
        };
        let text = Text {
            follows_cascades: true,
            ..statement.search_text()
        };
        let plan = pool.search_plan(text).await;
        self.has_unseen_effects |= has_unseen_effects(&plan, DB::SYNTAX);
        let mut footprint = plan.footprint(&statement.values());
        let missed = self.stale_reads.note(&footprint, &searcher);
        pool.check_stale_reads(missed, &searcher).await?;
        let snapshot =
            (self.view.snapshot_for(&plan, DB::SYNTAX)).filter(|_| !self.sees_latest_rows);
        let may_be_outdated = pool
            .before_xa_statement(&footprint, &searcher, snapshot)
            .await?;
        if plan.needs_snapshot() {
            self.view.note(&plan, DB::SYNTAX);
        }
        let changed = std::mem::take(&mut footprint.changed);
        let taken = snapshot.filter(|_| may_be_outdated);
        Ok((changed, taken.map(|taken| Suspect { footprint, taken })))
    }

    /// Concludes the search of a statement that `writes` or not.
    pub(super) fn admit(
        &mut self,
        check: Result<(), Refused>,
        kind: Kind,
        writes: bool,
    ) -> Result<(), Error> {
        Ok(self.view.admit(check, kind, writes)?)
    }

    /// Asks the open transaction what it sees. The inner result says whether it would miss rows.
    pub(super) async fn check<DB: Concurrent>(
        &mut self,
        (pool, pooled): (&AtPool<DB>, &mut PooledConnection<DB>),
        Suspect { footprint, taken }: Suspect,
    ) -> Result<Result<(), Refused>, sqlx::Error> {
        let mut finds_row = async |query: &str| {
            let steps = pooled.fetch_many(Statement::text(query.to_owned()));
            let steps: Vec<_> = steps.try_collect().await?;
            Ok::<_, sqlx::Error>(steps.iter().any(sqlx::Either::is_right))
        };
        self.sees_latest_rows = finds_row(if_each_statement_has_a_snapshot(DB::SYNTAX)).await?;
        if self.sees_latest_rows {
            return Ok(Ok(()));
        }
        let mut rows = Vec::from_iter(footprint.sought().cloned());
        for proof in &footprint.proofs {
            if finds_row(&proof.query).await? {
                rows.retain(|it| *it != proof.rows);
            }
        }
        Ok(pool.check_snapshot(&rows, taken).await)
    }
}

/// PostgreSQL tells whether a transaction has written, unless that was to a foreign table, which a view may
/// hide too. MySQL does not tell.
fn has_unseen_effects(plan: &Plan, syntax: Syntax) -> bool {
    let notifies = (plan.lasting_effects.iter()).any(|(_, used)| *used == "NOTIFY");
    let is_unseen = |(_, is_table): (&str, bool)| !is_table || syntax == Syntax::MySql;
    notifies || plan.hidden_writes().any(is_unseen)
}

/// A query that finds a row if each statement gets a new snapshot. At SERIALIZABLE, InnoDB locks the latest rows.
fn if_each_statement_has_a_snapshot(syntax: Syntax) -> &'static str {
    if syntax == Syntax::MySql {
        "SELECT 1 FROM DUAL \
         WHERE /*M!@@session.tx_isolation*//*!80000 @@session.transaction_isolation*/ <> 'REPEATABLE-READ' LIMIT 1"
    } else {
        "SELECT WHERE current_setting('transaction_isolation') LIKE 'read %'"
    }
}
