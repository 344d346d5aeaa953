//! Makes the statements that the proxy relays [wait for the undecided rows that they
//! search](crate::engine::searches): queries, and ordinary writes.

use std::sync::Arc;

use super::{AtPool, Loan, Work, parameter, session};
use crate::{
    at::access::Syntax,
    context::Kind,
    engine::{
        reads::Basis,
        searches::{Inquiry, Plan, Reader, Searcher, Text, Values, Verdict},
    },
    limits,
    mariadb::error_number,
};

/// The errors for a missing privilege on a database, a table, a column or a routine, and those that a second
/// attempt would hide: a lock timeout, a deadlock and KILL QUERY.
const FINAL_ERRORS: [u16; 7] = [1044, 1142, 1143, 1370, 1205, 1213, 1317];

/// The search of the statement that is being relayed.
#[derive(Debug)]
pub(super) struct Relaying {
    inquiry: Inquiry<sqlx::MySql>,
    keeps_snapshot: bool,
}

fn text(sql: &str, is_prepared: bool) -> Text<'_> {
    Text {
        sql: Some(sql),
        is_prepared,
        role: None,
        follows_cascades: false,
    }
}

/// A table that a query's functions write, as far as their definitions show.
pub async fn written_by_functions(
    pool: &AtPool,
    read_query: impl FnOnce() -> Option<String>,
    is_prepared: bool,
) -> Option<String> {
    // Most databases have none, and their queries need not be read.
    if !pool.has_functions().await {
        return None;
    }
    let plan = pool.search_plan(text(&read_query()?, is_prepared)).await;
    let (table, _) = plan.hidden_writes().find(|(_, is_table)| *is_table)?;
    Some(table.to_owned())
}

impl Loan {
    /// Says whose work the following statements are, and whether their transaction is at REPEATABLE READ
    /// if it has a level of its own.
    pub fn set_reader(&mut self, reader: Reader, repeats_reads_once: Option<bool>) {
        (self.reader, self.repeats_reads_once) = (reader, repeats_reads_once);
    }

    /// Precedes a wait in advance, which could otherwise reveal values that the client may not read. The
    /// server has checked a prepared statement already.
    pub(super) async fn check_privileges(
        &mut self,
        work: Work<'_>,
        plan: &Plan,
    ) -> Result<(), sqlx::Error> {
        if work.parameters.is_some() || !self.pool.may_reveal_values(plan) {
            return Ok(());
        }
        let text = work.sql.replace('\\', "\\\\").replace('\'', "''");
        let check = format!("PREPARE accede_check FROM '{text}'; DEALLOCATE PREPARE accede_check");
        let open = self.branch.as_mut().map(|open| &mut open.pooled);
        match session::send(open.unwrap_or(&mut self.pooled).get(), check).await {
            Err(error) if error_number(&error).is_none_or(|it| FINAL_ERRORS.contains(&it)) => {
                Err(error)
            }
            // The statement itself will report any other error.
            _ => Ok(()),
        }
    }

    pub(super) async fn search_plan(&self, work: Work<'_>) -> Arc<Plan> {
        let text = text(work.sql, work.parameters.is_some());
        self.pool.search_plan(text).await
    }

    /// What the client's open transaction has read.
    fn basis(&mut self) -> &mut Basis {
        match &mut self.branch {
            Some(open) => &mut open.own_branch().basis,
            None => self.reads.basis().unwrap_or(&mut self.ordinary_basis),
        }
    }

    /// Precedes a statement that the proxy relays, and waits if the proxy cannot run it again, as
    /// `may_repeat` says. Returns whether its first result needs a [review](Self::review_search).
    ///
    /// # Errors
    /// If neither the coordinator nor the database can tell who has written its tables.
    pub async fn before_search(
        &mut self,
        work: Work<'_>,
        may_repeat: bool,
    ) -> Result<bool, sqlx::Error> {
        self.relaying = None;
        if !self.pool.guards_searches() {
            return Ok(false);
        }
        if !work.is_in_transaction {
            self.ordinary_basis = Basis::default();
        }
        let plan = self.search_plan(work).await;
        // Without its values, a probe fails, and all writers match.
        let values = || Values::Bound(work.parameters.and_then(|it| parameter::arguments(it).ok()));
        let searcher = Searcher {
            kind: Kind::of_client(work.xid),
            wait_limit: self
                .pool
                .lock_wait()
                .saturating_sub(limits::LOCK_WAIT_MARGIN),
            reader: self.reader,
        };
        let mut inquiry = Inquiry::new((&self.pool, &plan), values, searcher);
        let keeps_snapshot = (work.is_in_transaction || !work.autocommits)
            && self
                .repeats_reads_once
                .unwrap_or(self.settings.repeats_reads);
        let may_repeat = may_repeat && !keeps_snapshot;
        if let Some(inquiry) = inquiry
            .as_mut()
            .filter(|it| it.must_wait_in_advance(may_repeat))
        {
            self.check_privileges(work, &plan).await?;
            inquiry
                .wait_in_advance(&self.basis().view, may_repeat)
                .await?;
        }
        self.basis().view.note(&plan, Syntax::MySql);
        self.relaying = inquiry.map(|inquiry| Relaying {
            inquiry,
            keeps_snapshot,
        });
        Ok(self.relaying.is_some())
    }

    /// Immediately precedes each run of that statement.
    pub fn begin_search(&mut self) {
        if let Some(relaying) = &mut self.relaying {
            relaying.inquiry.begin_run();
        }
    }

    /// Follows the first result of a run. Returns whether the statement must run again. It sends nothing
    /// to the client's session.
    ///
    /// # Errors
    /// If a rollback may have changed the result. The caller must roll back.
    pub async fn review_search(&mut self, may_repeat: bool) -> Result<bool, sqlx::Error> {
        let Some(mut relaying) = self.relaying.take() else {
            return Ok(false);
        };
        let (
            Relaying {
                inquiry,
                keeps_snapshot,
            },
            basis,
        ) = (&mut relaying, self.basis());
        match inquiry
            .review(&mut basis.view, *keeps_snapshot, may_repeat)
            .await?
        {
            Verdict::Decided => {}
            Verdict::Undecided => inquiry.note_undecided(basis),
            Verdict::Repeat => self.relaying = Some(relaying),
        }
        Ok(self.relaying.is_some())
    }
}
