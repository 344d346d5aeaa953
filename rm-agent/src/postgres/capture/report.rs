//! Parses the result of `accede_capture.take`, and refuses a branch that made uncaptured writes.

use std::collections::HashMap;

use sqlx::{AssertSqlSafe, Row as _};

use super::BULK;
use crate::{
    at::advice::how_to_publish,
    error::Error,
    postgres::{AtPool, plan::lacks_capture},
};

/// A table's oid, and a fingerprint of its definition.
pub(in crate::postgres) type TableId = (u32, i64);

/// The capture's report of the writes of a local transaction.
#[derive(Debug, Default)]
pub(in crate::postgres) struct Report<'a> {
    /// The changed rows, each with its table and its values before and after, still encoded as
    /// text.
    pub(in crate::postgres) images: Vec<&'a str>,
    /// The rows that ON CONFLICT kept from being inserted, still encoded as text.
    pub(in crate::postgres) skipped: Vec<&'a str>,
    pub(super) kept: Vec<TableId>,
    /// The tables that the transaction has locked against all other sessions, with LOCK TABLE.
    locked: Vec<TableId>,
    /// The transaction reads from a snapshot that may not show the database's latest state.
    pub(in crate::postgres) has_old_snapshot: bool,
    pub(in crate::postgres) fingerprints: HashMap<u32, i64>,
}

/// Parses the result of `accede_capture.identify`.
pub(in crate::postgres) fn table_id(text: &str) -> Result<TableId, Error> {
    let read = || {
        let (oid, fingerprint) = text.split_once(' ')?;
        oid.parse().ok().zip(fingerprint.parse().ok())
    };
    read().ok_or_else(unknown_format)
}

pub(in crate::postgres) fn unknown_format() -> Error {
    Error::Statement {
        part: "the captured rows are in an unknown format".to_owned(),
        advice: "do not change settings whose names start with accede, and run \
                 `accede schema capture URL` again after an upgrade"
            .to_owned(),
    }
}

impl<'a> Report<'a> {
    /// Parses the `(kind, content)` rows that the capture returns. `publishes` is true if the agent
    /// itself has written to the outbox.
    pub(in crate::postgres) async fn read(
        pool: &AtPool,
        rows: &[(&'a str, &'a str)],
        publishes: bool,
    ) -> Result<Self, Error> {
        let (mut report, mut unsure) = (Self::default(), Vec::new());
        for &(kind, content) in rows {
            match kind {
                "images" => report.images.push(content),
                BULK => {}
                "skipped" => report.skipped.push(content),
                "table" => report.fingerprints.extend([table_id(content)?]),
                "kept" => report.kept.push(table_id(content)?),
                "locked" => report.locked.push(table_id(content)?),
                "dropped" => unsure.push((table_id(content)?.0, None)),
                "unsure" => {
                    let (oid, seen) = content.split_once(' ').ok_or_else(unknown_format)?;
                    let oid = oid.parse().map_err(|_| unknown_format())?;
                    report.has_old_snapshot = true;
                    unsure.push((oid, Some(table_id(seen)?)));
                }
                _ => return Err(refusal(kind, content)),
            }
        }
        if !unsure.is_empty() {
            Box::pin(report.resolve_unsure(pool, &unsure, publishes)).await?;
        }
        Ok(report)
    }

    /// Classifies the written relations that the branch could not classify reliably from its own
    /// snapshot. Uses the current catalog, which decides the triggers that PostgreSQL fires. The
    /// branch's locks keep the relations from changing. Each oid comes with the [`TableId`] that
    /// the branch saw, or `None` if the branch dropped the relation.
    async fn resolve_unsure(
        &mut self,
        pool: &AtPool,
        unsure: &[(u32, Option<TableId>)],
        publishes: bool,
    ) -> Result<(), Error> {
        let oids: Vec<String> = unsure.iter().map(|(oid, _)| oid.to_string()).collect();
        let query = format!(
            "SELECT accede_capture.state(id), accede_capture.identify(id), id::regclass::text
             FROM unnest('{{{}}}'::oid[]) WITH ORDINALITY u(id, n) ORDER BY n",
            oids.join(",")
        );
        let failed = || Error::database("reading the catalog");
        let rows = sqlx::raw_sql(AssertSqlSafe(query)).fetch_all(pool.phase_two());
        for (row, (_, seen)) in rows.await.map_err(failed())?.iter().zip(unsure) {
            let column = |index| row.try_get::<&str, _>(index).map_err(failed());
            let (state, id, name) = (column(0)?, table_id(column(1)?)?, column(2)?);
            match (state, *seen) {
                // The relation was never visible to other sessions, or is temporary.
                ("unknown" | "ignored", _) => {}
                (_, None) => return Err(refusal("altered", name)),
                ("own" | "rowless", _) => {}
                ("outbox", _) if publishes => {}
                ("kept", _) => self.kept.push(id),
                ("captured", Some(seen)) if seen == id => self.fingerprints.extend([id]),
                ("captured", _) => {
                    let table = name.to_owned();
                    return Err(Error::TableChanged { table });
                }
                _ => return Err(refusal(state, name)),
            }
        }
        Ok(())
    }

    /// The tables that the transaction has both written and locked with LOCK TABLE, so that no
    /// other session can read their definitions now.
    pub(in crate::postgres) fn locked(&self) -> impl Iterator<Item = TableId> {
        let is_written =
            |id: &TableId| self.fingerprints.contains_key(&id.0) || self.kept.contains(id);
        self.locked.iter().copied().filter(is_written)
    }

    pub(super) fn table(&self, oid: u32) -> TableId {
        (oid, self.fingerprints.get(&oid).copied().unwrap_or(0))
    }
}

fn refusal(kind: &str, table: &str) -> Error {
    let of_table = |part: &str, advice: &str| Error::Table {
        table: table.to_owned(),
        part: part.to_owned(),
        advice: advice.to_owned(),
    };
    let of_statement = |part: &str, advice: &str| Error::Statement {
        part: part.to_owned(),
        advice: advice.to_owned(),
    };
    const OUTSIDE: &str = "do that outside the global transaction, or use XA mode";
    match kind {
        "uncaptured" => lacks_capture(table.to_owned()),
        "uncapturable" => of_table(
            "it is a foreign table or a system catalog, whose changes cannot be undone",
            "write to it outside the global transaction",
        ),
        "encoding" => of_table(
            "its rows were captured in a client encoding other than UTF8",
            "connect with client_encoding=UTF8",
        ),
        "outbox" => of_table("it is one of Accede's own tables", how_to_publish(false)),
        "altered" => of_table(
            "it was created, altered, truncated or dropped, or locked beside other DDL, \
             which cannot be undone",
            OUTSIDE,
        ),
        "large object" => of_statement(
            "it, or a trigger such as lo_manage, has changed or removed a large object, which cannot \
             be undone",
            "store the data in a bytea or text column, or use XA mode",
        ),
        "definition" => of_statement(
            "it has created, changed or dropped a function, which cannot be undone",
            OUTSIDE,
        ),
        "uncounted" => of_statement(
            "the database has large objects and track_counts is off, so their removal would go \
             unnoticed",
            "turn track_counts on",
        ),
        _ => of_statement(
            "the setting accede.xid was reset inside the branch, so its changes were not recorded",
            "remove RESET ALL and SET LOCAL accede.xid from the local transaction and its \
             functions, or use XA mode",
        ),
    }
}
