//! What a client's earlier statements have left in its session, and the agent cannot see: locked
//! tables, temporary tables, and statements that were prepared under other settings.

use std::collections::VecDeque;

use accede_proxy_wire::mysql::Error;
use bytes::Bytes;

use super::{Session, statement::Request};
use crate::mysql::{
    classify::{Kind, first_word},
    failure::Failure,
};

/// How many names of temporary tables are remembered, newest first.
const TEMPORARY_TABLES: usize = 256;

/// What the server binds a statement to when it is prepared.
const ORIGIN: &str = "CONCAT_WS(' ', @@session.sql_mode, DATABASE())";

#[derive(Debug, Default)]
pub(super) struct Remnants {
    /// LOCK TABLES is in force. A branch would release the locks when it starts its transaction.
    pub(super) has_locked_tables: bool,
    /// The temporary tables that the client has created, and may have dropped since.
    temporary_tables: VecDeque<String>,
}

impl Remnants {
    /// Follows a statement that was relayed unchecked. If its text has failed, it may not have run.
    pub(super) fn note(&mut self, kind: &Kind, has_failed: bool) {
        match kind {
            Kind::Other(word) if word == "LOCK" => self.has_locked_tables = true,
            Kind::Other(word) if word == "UNLOCK" => self.has_locked_tables &= has_failed,
            Kind::Begin => self.has_locked_tables &= has_failed,
            _ => {}
        }
    }

    pub(super) fn note_temporary_table(&mut self, name: String) {
        self.temporary_tables.retain(|known| *known != name);
        self.temporary_tables.push_front(name);
        self.temporary_tables.truncate(TEMPORARY_TABLES);
    }
}

fn mentions(sql: &[u8], word: &str) -> bool {
    let is_in_word = |at: Option<&u8>| at.is_some_and(|b| b.is_ascii_alphanumeric() || *b == b'_');
    let mut places = sql.windows(word.len().max(1)).enumerate();
    places.any(|(at, text)| {
        text.eq_ignore_ascii_case(word.as_bytes())
            && !is_in_word(sql[..at].last())
            && !is_in_word(sql.get(at + word.len()))
    })
}

impl Session<'_> {
    /// Refuses a statement that names a temporary table. The agent would take it for the table that
    /// it hides, and undo the changes there.
    pub(super) async fn check_temporary_tables(&mut self, sql: &str) -> Result<(), Failure> {
        let is_named = |name: &String| mentions(sql.as_bytes(), name);
        while let Some(at) = self.remnants.temporary_tables.iter().position(is_named) {
            let name = &self.remnants.temporary_tables[at];
            let show = format!("SHOW CREATE TABLE `{name}`");
            let shown = match self.server.query(&show).await {
                Err(Failure::Statement(_)) => Vec::new(),
                shown => shown?,
            };
            if shown
                .iter()
                .any(|(_, row)| row.windows(16).any(|text| text == b"CREATE TEMPORARY"))
            {
                return Err(Error::unsupported(format!(
                    "the statement names the temporary table {name}, which a global transaction \
                     cannot write, lock or copy from; use a permanent table"
                ))
                .into());
            }
            self.remnants.temporary_tables.remove(at);
        }
        Ok(())
    }

    /// Precedes a request that may switch the database or the `sql_mode`.
    pub(super) async fn before_switch(&mut self, request: &Request) -> Result<(), Failure> {
        let (sql, word) = (&request.sql, first_word(&request.sql));
        let is_usual = matches!(Kind::of_word(word), Kind::Query | Kind::Write);
        if (!is_usual || self.may_be_several(request))
            && ["use", "sql_mode", "execute"]
                .iter()
                .any(|word| mentions(sql, word))
        {
            Box::pin(self.note_origins()).await?;
        }
        Ok(())
    }

    /// Records the database and the `sql_mode` of the statements that were prepared since the last
    /// switch. Asking at each PREPARE would cost a round trip, and reset `FOUND_ROWS()`.
    pub(super) async fn note_origins(&mut self) -> Result<(), Failure> {
        if self.prepared.values().any(|known| known.origin.is_none()) {
            let origin = self.origin().await?;
            for statement in self.prepared.values_mut() {
                statement.origin.get_or_insert_with(|| origin.clone());
            }
        }
        Ok(())
    }

    /// Refuses an execution whose text the agent would read differently than the server has.
    pub(super) async fn check_origin(&mut self, request: &Request) -> Result<(), Failure> {
        let statement = request.id.and_then(|id| self.prepared.get(&id));
        match statement.and_then(|statement| statement.origin.clone()) {
            Some(origin) if origin != self.origin().await? => Err(Error::unsupported(
                "the statement was prepared in another database or sql_mode; prepare it again",
            )
            .into()),
            _ => Ok(()),
        }
    }

    async fn origin(&mut self) -> Result<Bytes, Failure> {
        let value = self.server.value(ORIGIN).await?;
        Ok(value.unwrap_or_default().into())
    }
}
