//! Confirms answers that may be true only because of another transaction's undecided change: "no
//! such row", "nothing inserted" and "duplicate key".
//!
//! Each is traced to the row locks of the rows that it is about. The branch waits until nobody holds
//! them, and fails if one was undone meanwhile. The library does the same in
//! [`missed`](crate::store::transaction::missed).

use std::{collections::BTreeSet, sync::Arc};

use sqlx::{AssertSqlSafe, Row as _};

use super::{Connection, Local, Mode, kinds, request, unless, within};
use crate::{
    at::{
        lock_key::{self, named_keys},
        named::{Which, postgres::named_images},
        postgres::{
            analysis::{analyse, split},
            rewrite::{from_hex, image_of},
        },
        statement::{Analysis, TableName, Wait},
        table::{Table, quote_qualified},
    },
    error::{Error, sql_state},
    limits,
    registrar::{LockKey, RowLocks},
    store::{
        postgres::{
            capture::{
                notes,
                report::{Report, table_id, unknown_format},
            },
            catalog::{TableInfo, quoted_name},
            images::decode,
            settings::literal,
            undone,
        },
        transaction::lock_check::LockCheck,
    },
};

/// The fields of a unique violation.
#[derive(Clone, Copy, Debug)]
pub struct Duplicate<'a> {
    /// The schema of the table.
    pub schema: &'a str,
    /// The name of the constraint, which is that of its index.
    pub index: &'a str,
    /// Has `(columns)=(values)` in any language. Empty if the client may not see them.
    pub detail: &'a str,
}

type Keys = BTreeSet<Vec<u8>>;

/// A captured table, and whether the client has locked it against all other sessions.
const IDENTIFY: &str = "SELECT accede_capture.identify(id), accede_capture.is_locked(id)
                        FROM CAST(to_regclass($1) AS oid) id WHERE accede_capture.has_triggers(id)";

/// A unique index of a captured table: the table, whether it is its primary key, its condition, and
/// its columns or expressions.
const INDEX: &str = "
SELECT accede_capture.identify(i.indrelid), i.indisprimary, coalesce(pg_get_expr(i.indpred, i.indrelid), 'true'),
       ARRAY(SELECT pg_get_indexdef(i.indexrelid, n, true) FROM generate_series(1, i.indnkeyatts) n)
FROM pg_catalog.pg_index i WHERE i.indexrelid = to_regclass($1) AND accede_capture.has_triggers(i.indrelid)";

fn looking_up(error: sqlx::Error) -> Error {
    Error::own_or_database("looking up the rows that a statement names")(error)
}

/// Whether the values do not fit the columns, so that no row has them, or the role may not read them.
fn is_unanswerable(error: &sqlx::Error) -> bool {
    let state = sql_state(error).unwrap_or_default();
    ["22", "23", "42"]
        .iter()
        .any(|class| state.starts_with(class))
}

/// The table in which a statement looks for rows, if it may have found fewer than it names.
fn searched_table(sql: &str, found: u64) -> Option<TableName> {
    let (table, expected) = match analyse(sql).ok()? {
        Analysis::Write(write) => (write.table, write.expected),
        Analysis::LockingRead(read) if read.wait != Wait::Skip => {
            (read.tables.into_iter().next()?.table, read.expected)
        }
        _ => return None,
    };
    (expected.which == Which::Sought && found < expected.rows as u64).then_some(table)
}

/// Makes a query for row images return them in text format.
fn in_hex(images: &str) -> String {
    format!("SELECT encode(record_send(image), 'hex') FROM ({images}) accede_images(image)")
}

fn keys_of(table: &Table, hex: &str) -> Result<(Vec<u8>, Keys), Error> {
    let image = decode(&from_hex(hex).ok_or_else(unknown_format)?, table).map_err(looking_up)?;
    let keys = named_keys(table, &image).exclusive;
    Ok((lock_key::primary_key(table, &image), keys))
}

impl Local<'_> {
    /// Confirms that the rows which INSERTs have skipped so far are there to stay.
    ///
    /// # Errors
    /// The refusals of a wait for a row lock, and [`Error::StaleRead`]. Here and below, the caller
    /// must fail the transaction.
    pub async fn confirm_skipped(&mut self, connection: &mut impl Connection) -> Result<(), Error> {
        if self.proxied.mode == Mode::Xa {
            return Ok(());
        }
        let skipped = [request("SELECT * FROM accede_capture.skipped()")];
        let rows = connection.ask(&skipped).await.map_err(looking_up)?;
        let report = Report::read(&self.proxied.pool, &kinds(&rows)?, false).await?;
        self.confirm_reported(&report, &[]).await
    }

    /// The same for those in a report, except the keys that the branch is about to lock anyway.
    pub(super) async fn confirm_reported(
        &mut self,
        report: &Report<'_>,
        locked: &[LockKey],
    ) -> Result<(), Error> {
        if report.skipped.is_empty() {
            return Ok(());
        }
        self.proxied.use_locked(report)?;
        let planner = self.proxied.pool.planner();
        let mut catalog = self.proxied.catalog().await?;
        let keys = notes::skipped_keys(planner, catalog.get(), report);
        let mut keys = within(self.branch.remaining(), keys).await?;
        self.proxied.release(catalog).await?;
        keys.retain(|key| locked.binary_search_by(|known| (**known).cmp(key)).is_err());
        self.confirm(keys).await
    }

    /// Confirms that the rows which a statement names beyond the `found` ones do not come back.
    ///
    /// # Errors
    /// As above.
    pub async fn confirm_missed<C: Connection>(
        &mut self,
        connection: &mut C,
        (statement, sql): (&C::Statement, &str),
        found: u64,
    ) -> Result<(), Error> {
        if sql.to_ascii_lowercase().contains("conflict") {
            self.confirm_skipped(connection).await?;
        }
        // Several statements in one text have no parameters, and no count of their own.
        let (pieces, statement, found) = match split(sql) {
            Some(pieces) => (pieces, None, 0),
            None => (vec![sql], Some(statement), found),
        };
        for sql in pieces {
            let keys = self
                .missed_keys(connection, (statement, sql), found)
                .await?;
            self.confirm(keys).await?;
        }
        Ok(())
    }

    /// Asks on the client's connection, where names and values mean what they meant in the statement.
    async fn missed_keys<C: Connection>(
        &mut self,
        connection: &mut C,
        (statement, sql): (Option<&C::Statement>, &str),
        found: u64,
    ) -> Result<Keys, Error> {
        let Some(name) = searched_table(sql, found) else {
            return Ok(Keys::new());
        };
        let identify = [(IDENTIFY.to_owned(), vec![quoted_name(&name)])];
        let ids = match statement {
            Some(statement) => connection.describe(&identify, statement).await,
            None => connection.ask(&identify).await,
        };
        let [id, is_locked] = &ids.map_err(looking_up)?.concat()[..] else {
            return Ok(Keys::new());
        };
        if is_locked == "t" {
            self.proxied.use_definition(table_id(id)?)?;
        }
        let info = self.lockable_table(id).await?;
        let table = info.as_ref().map(|info| &*info.table);
        let query = table.and_then(|table| named_images(sql, Which::Sought, table));
        let (Some(table), Some(query)) = (table, query.as_deref().map(in_hex)) else {
            return Ok(Keys::new());
        };
        let around = ["SAVEPOINT accede", "RELEASE accede"].map(request);
        let named = match (statement, around) {
            (Some(statement), around) => connection.ask_with(&around, &query, statement).await,
            (None, [before, after]) => connection.ask(&[before, request(query), after]).await,
        };
        let named = match named {
            Err(error) if is_unanswerable(&error) => {
                tracing::debug!(%error, "cannot determine the rows that a statement names");
                let back = ["ROLLBACK TO accede", "RELEASE accede"].map(request);
                connection.ask(&back).await
            }
            named => named,
        };
        let (named, mut keys) = (named.map_err(looking_up)?.concat(), Keys::new());
        for image in named.iter().filter(|_| found < named.len() as u64) {
            keys.extend(keys_of(table, image)?.1);
        }
        Ok(keys)
    }

    /// Confirms that the row which a failed statement collided with is there to stay.
    ///
    /// # Errors
    /// As above.
    pub async fn confirm_duplicate(&mut self, duplicate: Duplicate<'_>) -> Result<(), Error> {
        if self.proxied.mode == Mode::Xa || duplicate.index.is_empty() {
            return Ok(());
        }
        let keys = within(self.branch.remaining(), self.duplicate_keys(duplicate)).await;
        match keys {
            Err(Error::Database { source, .. }) if is_unanswerable(&source) => {
                tracing::debug!(error = %source, "cannot determine the row that a duplicate collides with");
                Ok(())
            }
            keys => self.confirm(keys?).await,
        }
    }

    /// The client's transaction has failed, so this asks on the pool, with nothing of the client's but
    /// quoted values.
    async fn duplicate_keys(&mut self, duplicate: Duplicate<'_>) -> Result<Keys, Error> {
        let pool = self.proxied.pool.sqlx_pool();
        let ask = |sql: String| sqlx::raw_sql(AssertSqlSafe(sql)).fetch_all(pool);
        let index = literal(&quote_qualified(duplicate.schema, duplicate.index));
        let Some(index) = ask(INDEX.replace("$1", &index))
            .await
            .map_err(looking_up)?
            .pop()
        else {
            return Ok(Keys::new());
        };
        let (id, is_primary, condition, columns): (String, bool, String, Vec<String>) =
            sqlx::FromRow::from_row(&index).map_err(looking_up)?;
        let same = same_values(&columns, duplicate.detail);
        let (Some(info), Some(same)) = (self.lockable_table(&id).await?, same) else {
            return Ok(Keys::new());
        };
        let table = &*info.table;
        let found = ask(in_hex(&format!(
            "SELECT {} FROM {} accede_found WHERE ({condition}) AND {same}",
            image_of(table, "accede_found", "accede_found.tableoid"),
            quote_qualified(&table.schema, &table.name)
        )));
        let mut keys = Keys::new();
        for row in found.await.map_err(looking_up)? {
            let (of_row, all) = keys_of(table, row.try_get(0).map_err(looking_up)?)?;
            // Whoever merely updates the row holds its key, but leaves its unique values in place.
            let is_enough = |key: &Vec<u8>| is_primary || all.len() == 1 || *key != of_row;
            keys.extend(all.iter().filter(|key| is_enough(key)).cloned());
        }
        // The row is the client's own, or was removed a moment ago, perhaps by an undo.
        if keys.is_empty() {
            keys.insert(lock_key::of_table(table));
        }
        Ok(keys)
    }

    /// `None` for a table that no branch can have written.
    async fn lockable_table(&mut self, id: &str) -> Result<Option<Arc<TableInfo>>, Error> {
        let (planner, id) = (self.proxied.pool.planner(), table_id(id)?);
        let mut catalog = self.proxied.catalog().await?;
        let info = within(
            self.branch.remaining(),
            planner.captured_table(id, catalog.get()),
        )
        .await;
        match info {
            Err(Error::Table { .. }) => Ok(None),
            Err(Error::Database { source, .. }) if is_unanswerable(&source) => Ok(None),
            Err(error) => Err(error),
            Ok(info) => self.proxied.release(catalog).await.map(|()| Some(info)),
        }
    }

    /// Waits until no other transaction holds these row locks, and fails if one was undone since the
    /// local transaction began. An undo commits before its locks are released.
    async fn confirm(&mut self, keys: Keys) -> Result<(), Error> {
        let keys: Vec<LockKey> = keys.into_iter().map(LockKey::from).collect();
        let (pool, branch, wait) = (&self.proxied.pool, &self.branch, Wait::Block);
        let waits = async {
            for keys in keys.chunks(limits::MAX_ROW_LOCKS) {
                let locks = RowLocks {
                    shared: keys.to_vec(),
                    ..RowLocks::default()
                };
                LockCheck { pool, branch, wait }.all(locks).await?;
            }
            Ok(())
        };
        unless(&mut self.canceled, waits).await?;
        let Some(since) = branch.basis.snapshot.as_ref().filter(|_| !keys.is_empty()) else {
            return Ok(());
        };
        // Not on the client's connection, which may have failed, or have an old snapshot.
        let check = AssertSqlSafe(undone::check(since, &undone::hashes(&keys)));
        let checked = sqlx::raw_sql(check).execute(pool.sqlx_pool()).await;
        checked.map(drop).map_err(looking_up)
    }
}

/// The condition that a row has the values in the detail of a unique violation.
fn same_values(columns: &[String], detail: &str) -> Option<String> {
    let named = format!("({})=(", columns.join(", "));
    let (_, values) = detail.split_once(&named).or(detail.split_once(")=("))?;
    let (values, _) = values.rsplit_once(')')?;
    let each: Vec<&str> = values.splitn(columns.len(), ", ").collect();
    // With a comma in a value, it is unclear where each one ends.
    if columns.len() > 1 && values.split(", ").count() != columns.len() {
        return Some(format!(
            "concat_ws(', ', {}) = {}",
            columns.join(", "),
            literal(values)
        ));
    }
    let equal = |(column, value)| format!("({column}) = {}", literal(value));
    let terms: Vec<String> = columns.iter().zip(each).map(equal).collect();
    Some(terms.join(" AND "))
}
