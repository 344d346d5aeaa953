//! Takes the turns of a transaction under `local`, which last until that transaction ends.

use super::{Loan, Work, parameter, plan};
use crate::{
    at::{access::Access, named::keys::Keys},
    engine::transaction::turns::{LocalTurns, Upcoming},
    limits,
    mariadb::Statement,
};

impl Loan {
    /// Precedes an ordinary statement that may write or lock rows. It sends nothing to the client's
    /// session.
    pub async fn take_turns(&mut self, work: Work<'_>) {
        if !work.is_in_transaction {
            self.give_back_turns();
        }
        let access = self.pool.access(work.sql, work.parameters.is_some());
        let keys = if self.pool.wants_keys(None, &access) {
            self.keys(work, &access).await
        } else {
            None
        };
        let upcoming = Upcoming {
            xid: None,
            access: &access,
            keys: keys.as_ref(),
            has_child: false,
            wait_limit: (self.pool.lock_wait()).saturating_sub(limits::LOCK_WAIT_MARGIN),
            backend: None,
        };
        if self.turns.request(&self.pool, &upcoming) {
            // Only the waits of global transactions are refused.
            let _ = self.turns.wait().await;
        }
    }

    async fn keys(&self, work: Work<'_>, access: &Access) -> Option<Keys> {
        let plan = plan(&self.pool, work.sql, work.parameters.is_some())
            .await
            .ok()?;
        let arguments = work.parameters.map(parameter::arguments).transpose().ok()?;
        let statement = Statement::lent(work.sql, arguments, self.notes());
        statement.keys(access, plan.table_for_turns()?)
    }

    /// Whether an ordinary transaction has a turn.
    #[must_use]
    pub fn has_turns(&self) -> bool {
        self.turns.has_tickets()
    }

    /// Follows the end of an ordinary transaction.
    pub fn give_back_turns(&mut self) {
        self.turns = LocalTurns::default();
    }
}
