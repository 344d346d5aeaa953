//! Applies the [rule for lost writes](crate::loss) to a connection. A peer applies it by itself.

use super::{Connection, Place, local::Status, pipeline::Owner};
use crate::{
    ErrorResponse,
    loss::{Cause, Failed, Loss, Writes, changes_rows},
    postgres::held::{Access, Host, Sql},
    target,
};

impl<H: Host> Connection<'_, H> {
    /// Notes a client's statement that has ended with this command tag.
    pub(super) fn note_success(&mut self, sql: &Sql, tag: &[u8]) {
        if let Place::Held(xid) = self.servers.current {
            if let Some(branch) = self.servers.branch() {
                branch.losses.note_statement(&sql.text);
            }
            // They may be older than the XID.
            if !self.local.savepoints.is_empty() && !self.local.writes.has_written() {
                self.local.writes.note_early_savepoint();
            }
            if sql.is_write() {
                let target = target::of(&sql.text);
                self.local.writes.expect_target(target);
                if sql.effects.reads_start_time && sql.access == Access::Write {
                    self.local.timed_tables.insert(target);
                }
            }
            self.local.writes.note_tag(xid, tag, sql.is_write());
            self.local.has_work |= changes_rows(tag) == Some(true);
        }
    }

    /// Notes an error on its way to the client.
    pub(super) fn note_error(&mut self, error: &ErrorResponse) {
        let xid = match self.local.place {
            Some(Place::Peer(_)) => None,
            Some(Place::Held(xid)) => Some(xid),
            Some(Place::Own) | None => self.scope.xid(),
        };
        if let Some(xid) = xid {
            let failed = Failed::on_postgres(xid, error, self.batch.has_write);
            let is_final = self.local.status == Status::Idle;
            // Only the check of deferred constraints at a commit finds a duplicate for the proxy.
            let owner = self
                .servers
                .pipeline
                .unanswered
                .front()
                .map(|sent| &sent.owner);
            if failed.cause == Cause::Duplicate && matches!(owner, Some(Owner::Proxy)) {
                self.local.writes.note_commit();
            }
            self.judge(|writes| writes.fail(failed, is_final));
        }
    }

    /// Updates the local transaction's writes, and reports the loss that this shows.
    pub(super) fn judge(&mut self, update: impl FnOnce(&mut Writes) -> Option<Loss>) {
        let Some(loss) = update(&mut self.local.writes) else {
            return;
        };
        match self.servers.branch().filter(|_| loss.repeat.is_some()) {
            Some(branch) => branch.losses.add(loss),
            // Outside the held session, the local transaction has only read.
            None if loss.is_conflict() => {}
            None => self.host.report_loss(loss),
        }
    }
}
