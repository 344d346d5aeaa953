//! Applies the [rule for lost writes](accede_proxy_wire::loss) to a session.

use accede_proxy_wire::{
    loss::{Cause, Failed, Loss, Writes},
    mysql::{Error, status},
    target::Targets,
};
use accede_rm_agent::proxied::{CommitBlock, mysql::Loan};

use super::Session;
use crate::{loss, mysql::failure::Failure};

const DUPLICATE_ENTRY: u16 = 1062;
/// The errors of foreign keys, and of checks on MySQL and on MariaDB. Their messages quote no values.
const VIOLATIONS: [u16; 4] = [1451, 1452, 3819, 4025];

/// The number with which drivers report a lost connection.
const SERVER_LOST: u16 = 2013;

/// The name of the constraint that an error reports. It never returns a part of a row's value.
fn constraint(number: u16, message: &str) -> Option<&str> {
    match number {
        DUPLICATE_ENTRY => Some(message.strip_suffix('\'')?.rsplit_once(" for key '")?.1),
        _ if VIOLATIONS.contains(&number) => {
            let rest = ["CONSTRAINT `", "constraint '"].into_iter();
            let rest = rest.filter_map(|start| message.split_once(start)).next()?.1;
            rest.split(['`', '\'']).next()
        }
        _ => None,
    }
}

impl Session<'_> {
    /// Notes an error before the client gets it.
    pub(super) async fn note_error(&mut self, number: u16, message: &str) {
        let cause = match number {
            Error::DEADLOCK => Cause::Conflict,
            DUPLICATE_ENTRY => Cause::Duplicate,
            _ => Cause::Other,
        };
        let code = match constraint(number, message) {
            Some(name) => format!("{number} on the constraint {name:?}"),
            None => number.to_string(),
        };
        self.note_failure(cause, code).await;
    }

    /// Ends the open transaction with the connection.
    pub(crate) async fn note_end(&mut self, failure: Option<&Failure>) {
        match failure {
            Some(Failure::Fatal(error)) => {
                self.note_failure(Cause::Disconnect, error.number.to_string())
                    .await
            }
            Some(_) if !self.client.is_gone => self.note_server_lost().await,
            _ => {}
        }
        self.judge(Writes::end).await;
    }

    pub(super) async fn note_server_lost(&mut self) {
        self.note_failure(Cause::Disconnect, SERVER_LOST.to_string())
            .await;
    }

    async fn note_failure(&mut self, cause: Cause, code: String) {
        let Some(xid) = self.scope.xid() else {
            return;
        };
        let failed = Failed {
            xid,
            cause,
            is_write: self.is_writing,
            code,
        };
        let mut is_final = self.aborted.is_none() && !self.has_branch();
        // A first write that is refused begins no branch, but its savepoint still counts.
        if is_final && cause != Cause::Disconnect && self.writes.has_savepoint() {
            is_final = !matches!(self.is_open().await, Ok(true));
        }
        self.judge(|writes| writes.fail(failed, is_final)).await;
    }

    /// Notes a query or a write that is about to run, which may repeat a lost attempt.
    pub(super) async fn note_statement(&mut self, sql: &str) -> Result<(), Failure> {
        let Some(xid) = self.scope.xid().filter(|_| self.aborted.is_none()) else {
            return Ok(());
        };
        if !self.has_branch() && self.server.flags().await? & status::IN_TRANSACTION == 0 {
            self.writes.forget_statements();
        }
        self.writes.note_statement(sql.as_bytes());
        self.shared
            .clients
            .repeats
            .note_statement(xid, sql.as_bytes());
        Ok(())
    }

    /// Notes a commit, which may make up for lost writes.
    pub(super) fn note_committed(&self, written: &Targets) {
        if let Some(xid) = self.scope.xid() {
            self.shared.clients.repeats.note_commit(xid, written);
        }
    }

    /// Updates the local transaction's writes, and acts on the loss that this shows.
    pub(super) async fn judge(&mut self, update: impl FnOnce(&mut Writes) -> Option<Loss>) {
        let loss = update(&mut self.writes).inspect(loss::log);
        if let (Some(loss), Some(pool)) = (loss, &self.pool) {
            let repeats = &self.shared.clients.repeats;
            if !Box::pin(repeats.add(&loss, CommitBlock::register(pool, loss.xid))).await {
                Box::pin(Loan::doom(pool, loss.xid, loss.reason())).await;
            }
        }
    }
}
