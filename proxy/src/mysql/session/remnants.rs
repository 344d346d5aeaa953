//! What a client's earlier statements have left in its session, and the agent cannot see: locked
//! tables, temporary tables, a snapshot, and statements that were prepared under other settings.

use std::collections::HashSet;

use accede_proto::Xid;
use accede_proxy_wire::mysql::{Error, status};
use accede_rm_agent::proxied::mysql::{Work, count_undos};
use bytes::Bytes;

use super::{Session, statement::Request};
use crate::mysql::{
    Served,
    classify::{Kind, first_word},
    failure::Failure,
};

/// What the server binds a statement to when it is prepared.
const ORIGIN: &str = "CONCAT_WS(' ', @@session.sql_mode, DATABASE())";

#[derive(Debug, Default)]
pub(super) struct Remnants {
    /// LOCK TABLES is in force. A branch would release the locks when it starts its transaction.
    pub(super) has_locked_tables: bool,
    /// Present once the session may have temporary tables. Has the names that none of them hides.
    permanent_tables: Option<HashSet<String>>,
    pub(super) snapshot: Option<Snapshot>,
    /// A deadlock whose transaction the client had not ended when it left this XID.
    pub(super) deadlock: Option<(Xid, Error)>,
}

/// What was known when the open transaction may first have read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Snapshot {
    /// The transaction sees at least this many undos.
    pub(super) undos: i64,
    pub(super) since: std::time::Instant,
    /// The XID under which the agent has recorded that read itself.
    pub(super) recorded_for: Option<Xid>,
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

    /// Precedes a statement that may create or rename a temporary table, such as CALL.
    pub(super) fn forget_permanent_tables(&mut self) {
        self.permanent_tables = Some(HashSet::new());
    }
}

pub(super) fn mentions(sql: &[u8], word: &str) -> bool {
    let is_in_word = |at: Option<&u8>| at.is_some_and(|b| b.is_ascii_alphanumeric() || *b == b'_');
    let mut places = sql.windows(word.len().max(1)).enumerate();
    places.any(|(at, text)| {
        text.eq_ignore_ascii_case(word.as_bytes())
            && !is_in_word(sql[..at].last())
            && !is_in_word(sql.get(at + word.len()))
    })
}

impl Session<'_> {
    /// Refuses a statement that writes or locks a temporary table. The agent would take it for the
    /// table that it hides, and undo the changes there.
    pub(super) async fn check_temporary_tables(&mut self, work: Work<'_>) -> Result<(), Failure> {
        let (Some(permanent), Some(lender)) = (&mut self.remnants.permanent_tables, &self.lender)
        else {
            return Ok(());
        };
        let mut tables = match lender.loan.tables(work).await.map_err(Failure::from) {
            // The agent refuses it too, unless it is a savepoint command or a message.
            Err(Failure::Statement(error)) if error.state == "0A000" => Vec::new(),
            Err(Failure::Statement(mut error)) if error.state == "42S02" => {
                error.message += "; a global transaction cannot write or lock a temporary table";
                return Err(error.into());
            }
            tables => tables?,
        };
        tables.retain(|name| !permanent.contains(name));
        for name in tables {
            let shown = match self
                .server
                .query(&format!("SHOW CREATE TABLE {name}"))
                .await
            {
                // A temporary table needs no privilege.
                Err(Failure::Statement(error)) if error.state == "42000" => Vec::new(),
                shown => shown?,
            };
            if shown
                .iter()
                .any(|(_, row)| row.windows(16).any(|text| text == b"CREATE TEMPORARY"))
            {
                return Err(Error::unsupported(format!(
                    "the temporary table {name} hides a permanent one, and a global transaction \
                     cannot write or lock it; drop it, or give it another name"
                ))
                .into());
            }
            permanent.insert(name);
        }
        Ok(())
    }

    /// Forgets the snapshot of a transaction that has ended.
    pub(super) fn expire_snapshot(&mut self) {
        if self
            .server
            .status
            .is_some_and(|flags| flags & status::IN_TRANSACTION == 0)
        {
            self.remnants.snapshot = None;
        }
    }

    /// Precedes a relayed statement, which may fix what its transaction reads from now on. If that
    /// gets an XID later, it can still see values that have been undone by then.
    pub(super) async fn note_snapshot(&mut self, request: &Request) -> Result<(), Failure> {
        self.expire_snapshot();
        if self.remnants.snapshot.is_some() {
            return Ok(());
        }
        let both = status::IN_TRANSACTION | status::AUTOCOMMIT;
        let is_lone = self
            .server
            .status
            .is_some_and(|flags| flags & both == status::AUTOCOMMIT);
        let (sql, kind) = (&request.sql, Kind::of_word(first_word(&request.sql)));
        let may_read = match kind {
            Kind::Query => !is_lone,
            // A transaction that has written cannot join.
            Kind::Write => false,
            _ => sql.contains(&b'(') || mentions(sql, "snapshot"),
        };
        if !may_read && !self.may_be_several(request) {
            return Ok(());
        }
        let pool = match &self.shared.served {
            Served::One(pool) => Some(pool.clone()),
            Served::Many(databases) => self
                .current_database()
                .await?
                .and_then(|name| databases.attached(&name)),
        };
        let undos = match pool {
            Some(pool) => Box::pin(count_undos(&pool)).await,
            None => 0,
        };
        let recorded_for = self.scope.xid().filter(|_| kind == Kind::Query);
        self.remnants.snapshot = Some(Snapshot {
            undos,
            since: crate::clock::now(),
            recorded_for,
        });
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
