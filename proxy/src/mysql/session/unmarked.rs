//! Refuses the writes that have neither an XID nor a mark.

use accede_proxy_wire::{mysql::Error, postgres::guard};
use accede_rm_agent::proxied::mysql::{normalize, written_by_functions};

use super::{Session, statement::Request};
use crate::{
    long_text::reading,
    mysql::{Served, failure::Failure},
};

impl Session<'_> {
    /// Counts a write, and refuses it unless the proxy lets such writes through.
    pub(super) fn admit_unmarked_write(
        &self,
        table: impl FnOnce() -> Option<String>,
    ) -> Result<(), Failure> {
        self.server.writer.note_unmarked_write();
        if !self.shared.requires_transaction {
            return Ok(());
        }
        let reason = guard::reason(table().as_deref(), "connect as USER~local");
        self.server.writer.note_refused_write(&reason);
        Err(Error::unsupported(reason).into())
    }

    /// The same for a query whose functions write. The server does not report that, so their definitions decide.
    pub(super) async fn admit_unmarked_query(&mut self, request: &Request) -> Result<(), Failure> {
        let pool = match &self.shared.served {
            Served::One(pool) => Some(pool.clone()),
            Served::Many(databases) => {
                let database = self.current_database().await?;
                database.and_then(|name| databases.attached(&name))
            }
        };
        let Some(pool) = pool else {
            return Ok(());
        };
        let (sql, ansi_quotes) = (&request.sql, self.ansi_quotes.unwrap_or_default());
        let read = || reading(sql, || Some(normalize(sql, ansi_quotes).ok()?.into_owned()));
        let Some(table) = written_by_functions(&pool, read, request.id.is_some()).await else {
            return Ok(());
        };
        // In another database, the names stand for other functions.
        if self.current_database().await?.as_deref() != Some(pool.database()) {
            return Ok(());
        }
        self.admit_unmarked_write(|| Some(table))
    }
}
