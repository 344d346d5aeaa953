//! The statements that go ahead of a COMMIT which is sent without waiting. Each fails unless the
//! transaction needs no further checks.
//!
//! An ordinary write needs [none](super::ordinary) if no rollback concerns its tables, or else its rows.
//! The database must look after the write. Only then has every branch that wrote one of the rows
//! committed its undo record.

use std::collections::BTreeSet;

use accede_proto::Xid;

use super::{
    Connection, HAS_WRITTEN, Local, Proxied, Request, Tracker, commit::committing, request,
};
use crate::{
    at::postgres::skim::Words,
    error::{Error, sql_state},
    limits,
    postgres::{codes::QUERY_CANCELED, undecided::Concern},
};

/// The label of a transaction without a write.
const READS_LABEL: u64 = 0;

/// The snapshot of the transaction's first join. The setting has that of its latest.
const SINCE: &str = "coalesce(nullif($1, ''), pg_catalog.current_setting('accede.snapshot'))::pg_catalog.pg_snapshot";

impl Proxied {
    /// A statement that fails unless an ordinary write may commit at once, or `None` if it would
    /// probably fail. `searches` are the statements that may have missed a row. The
    /// check covers the searches that `tracker` has not reviewed, too.
    pub fn shortcut<'a>(
        &self,
        label: u64,
        searches: impl Iterator<Item = &'a [u8]>,
        snapshot: Option<&str>,
        tracker: &Tracker,
    ) -> Option<Request> {
        let facts = self.facts.get()?;
        if self.refused.has(label) || self.pool.has_crowd_of(limits::SHORTCUT_CROWD) {
            return None;
        }
        let (mut words, mut bytes_left) = (BTreeSet::new(), limits::SHORTCUT_TEXT_BYTES);
        for sql in searches {
            bytes_left = bytes_left.checked_sub(sql.len())?;
            words.extend(Words::of(str::from_utf8(sql).ok()?)?.all);
        }
        let quoted =
            |word: &String| format!("\"{}\"", word.replace('\\', "\\\\").replace('"', "\\\""));
        let words = Vec::from_iter(words.iter().map(quoted)).join(",");
        // Finding the tables costs the most, and is needless if nothing at all is undecided.
        let check = format!(
            "SELECT CASE WHEN NOT {0}.accede_is_undecided({SINCE}, NULL) THEN NULL
               WHEN {0}.accede_is_undecided({SINCE}, accede_capture.table_keys($2))
                 OR {0}.accede_is_undecided({SINCE}, $3)
               THEN accede_capture.postpone_commit() END",
            facts.schema
        );
        Some((
            check,
            vec![
                snapshot.unwrap_or_default().to_owned(),
                format!("{{{words}}}"),
                tracker.searched_tables()?,
            ],
        ))
    }

    /// A statement that fails if a transaction under `xid` has done more than read, as through a view,
    /// or `None` if it would probably fail.
    pub fn shortcut_for_reads(&self, xid: Xid) -> Option<Request> {
        if !self.facts.initialized() || self.refused.has(READS_LABEL) {
            return None;
        }
        // An INSERT that skips its row gets no transaction id.
        let check = format!(
            "SELECT CASE WHEN {HAS_WRITTEN} OR current_setting('accede.xid') <> $1
               OR concat(current_setting('accede.attempt', true), current_setting('accede.skips', true)) <> ''
             THEN accede_capture.postpone_commit() END"
        );
        Some((check, vec![xid.to_string()]))
    }

    /// Notes that the statement of a shortcut has failed.
    pub fn note_refused_shortcut(&self, label: u64) {
        self.refused.start(label);
    }
}

impl Local<'_> {
    /// Commits an ordinary write unless a rollback may concern its rows. Returns whether it
    /// did. Transactions with the same `label` probably write the same tables.
    pub(super) async fn commit_if_unconcerned(
        &mut self,
        connection: &mut impl Connection,
        concern: &Concern<'_>,
        label: u64,
    ) -> Result<bool, Error> {
        let (proxied, keys) = (self.proxied, concern.search_keys(limits::SHORTCUT_KEYS));
        let (Some(facts), Some(keys)) = (proxied.facts.get(), keys) else {
            return Ok(false);
        };
        if proxied.refused.has(label) || proxied.pool.is_crowded() {
            return Ok(false);
        }
        let check = format!(
            "SELECT CASE WHEN {}.accede_is_undecided({SINCE}, $2) THEN accede_capture.postpone_commit() END",
            facts.schema
        );
        let values = vec![self.snapshot.clone(), keys];
        // The row shows whether the check has passed, so that an error is the COMMIT's.
        let commit = [
            request("SAVEPOINT accede"),
            (check, values),
            request("COMMIT"),
        ];
        let Err(error) = connection.ask(&commit).await else {
            return Ok(true);
        };
        // The check may also fail for lack of a privilege.
        let is_refused = connection.rows_before_error().is_empty()
            && sql_state(&error).is_some_and(|code| code != QUERY_CANCELED);
        if !is_refused {
            return Err(committing(error));
        }
        proxied.refused.start(label);
        let resumed = connection.ask(&[request("ROLLBACK TO accede")]).await;
        resumed.map(|_| false).map_err(committing)
    }
}
