//! The conditions by which SKIP LOCKED [passes over undecided rows](crate::engine::skip_locked) on
//! PostgreSQL.
//!
//! A branch can commit between the reading of the undo records and the statement, and the proxy could
//! not take its row out of the result. So the statement also skips the rows of all transactions that
//! had not ended before that reading, as if those still held their locks.

use std::sync::Arc;

use accede_proto::Xid;
use sqlx::{AssertSqlSafe, FromRow as _, Row as _, postgres::PgRow};

use super::{AtConnection, AtPool, catalog::quoted_name, settings::literal, undecided, undone};
use crate::{
    at::{
        codec::{UndoRecord, UndoTable},
        image::join_record,
        lock_key::{self, hash},
        skip_locked::{Filters, Syntax, tables},
        statement::LockedTable,
        table::quote,
    },
    engine::{
        phase_two::finish::UNDOABLE,
        pool::crowd::{Listing, relist},
    },
    error::Error,
    limits::{FUTURE_TRANSACTION_IDS, MAX_SKIPPED_ROWS, RECENT_TRANSACTION_IDS},
};

/// Returns [`Unfinished`]. A snapshot does not list the ids of savepoints, which rows carry too.
fn unfinished_query() -> String {
    format!(
        "SELECT next, ARRAY(
           SELECT pg_snapshot_xip(s)::text::int8
           UNION SELECT id FROM generate_series(greatest(first, next - {RECENT_TRANSACTION_IDS}), next - 1) id
           WHERE pg_xact_status(id::text::xid8) = 'in progress')
         FROM (SELECT s, pg_snapshot_xmin(s)::text::int8, pg_snapshot_xmax(s)::text::int8
               FROM pg_current_snapshot() s) snapshot (s, first, next)"
    )
}

/// Returns each [`Relation`] that has the name of one of the tables, once for itself and once for each
/// table that inherits from it.
fn relations_query(tables: &[LockedTable]) -> String {
    let names = Vec::from_iter(tables.iter().map(|locked| literal(&locked.table.name)));
    format!(
        "SELECT c.oid::int8, n.nspname::text, c.relname::text, home.nspname::text, root.relname::text,
           ARRAY(SELECT attname::text FROM pg_catalog.pg_attribute WHERE attrelid = c.oid),
           c.relkind IN ('r', 'p') AND NOT EXISTS (
             SELECT FROM pg_catalog.pg_attribute, aclexplode(attacl)
             WHERE attrelid = c.oid AND privilege_type = 'SELECT'),
           CASE WHEN c.relkind = 'r' AND c.relhassubclass THEN root.oid::int8 END
         FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
         CROSS JOIN LATERAL (
           WITH RECURSIVE family (id) AS (
             SELECT coalesce(pg_partition_root(c.oid)::oid, c.oid)
             UNION SELECT inhrelid FROM pg_catalog.pg_inherits, family
             WHERE inhparent = id AND c.relkind = 'r' AND c.relhassubclass)
           SELECT id FROM family) member
         JOIN pg_catalog.pg_class root ON root.oid = member.id
         JOIN pg_catalog.pg_namespace home ON home.oid = root.relnamespace
         WHERE c.relname = ANY (ARRAY[{}]::name[]) AND c.relkind IN ('r', 'p', 'v', 'm', 'f')",
        names.join(", ")
    )
}

/// The ids of PostgreSQL's transactions that had not ended at some moment.
struct Unfinished {
    /// This id, and all higher ones.
    next: i64,
    running: Vec<i64>,
}

impl Unfinished {
    fn read(row: &PgRow) -> Result<Self, sqlx::Error> {
        Ok(Self {
            next: row.try_get(0)?,
            running: row.try_get(1)?,
        })
    }

    /// The condition that none of these transactions has written a row, except the statement's own.
    /// That is the only one whose rows are visible while it is in progress.
    ///
    /// A frozen row may have an id that is not assigned yet, for which the server would raise an error.
    /// Another transaction's row from beyond the statement's snapshot is seen only once the statement has
    /// locked it. So a row needs no question if its `xmax` is empty, or too old for this transaction's lock
    /// and no multixact.
    fn exclude(&self, reference: &str) -> String {
        let (next, running) = (self.next, undone::array(self.running.iter().copied()));
        // A row has only the lower 32 bits of an id. Take the nearest id that has them.
        let lowest = next - (1 << 31);
        let id = format!(
            "({lowest} + (({reference}.xmin::text::int8 - ({lowest})) & {}))",
            u32::MAX
        );
        format!(
            "CASE WHEN NOT ({id} = ANY ('{running}'::int8[]) OR {id} BETWEEN {next} AND {}) THEN true \
             WHEN {id} >= pg_catalog.pg_snapshot_xmax(pg_catalog.pg_current_snapshot())::text::int8 \
               AND ({reference}.xmax = '0' OR pg_catalog.age({reference}.xmax) > 0 \
                 AND pg_catalog.mxid_age({reference}.xmax) <= 0) THEN true \
             ELSE pg_catalog.pg_xact_status({id}::text::xid8) = 'in progress' END",
            next + FUTURE_TRANSACTION_IDS
        )
    }
}

/// The keys of the rows that a branch has left in a table.
#[derive(Debug)]
pub(super) struct WrittenKeys {
    schema: Arc<str>,
    table: Arc<str>,
    columns: Vec<Arc<str>>,
    /// In hex, as `record_send` returns them, because the undo records have only binary forms.
    keys: Vec<String>,
}

/// How many bytes of each key are left out, because the database takes time for each byte of a long list.
/// They have the number of columns, the type of the first, and all but the last byte of its length, which
/// keeps a key from being empty.
const KEY_HEADER: usize = 11;

impl WrittenKeys {
    fn of(undo: UndoTable) -> Self {
        let rows = undo.rows.iter().filter_map(|row| row.after.as_ref());
        let keys = rows.map(|row| {
            let field = |&at: &usize| (undo.columns[at].type_oid, &row.values[at]);
            let record = join_record(undo.key.iter().map(field));
            hex::encode(record.get(KEY_HEADER..).unwrap_or_default())
        });
        let name = |&position: &usize| Arc::clone(&undo.columns[position].name);
        Self {
            keys: keys.collect(),
            columns: undo.key.iter().map(name).collect(),
            schema: undo.schema,
            table: undo.name,
        }
    }
}

/// A relation that a name in the statement may mean. The statement's search path is not known here,
/// so its conditions must be valid for each of them.
struct Relation {
    oid: i64,
    schema: String,
    name: String,
    /// The schema and the name under which its rows are recorded, which differ for a partition
    /// and for a child.
    root: (String, String),
    columns: Vec<String>,
    /// A view has no `xmin`, and a role that may select only some columns cannot read it.
    shows_xmin: bool,
    /// The oid of the table in `root`, if the relation has children, whose keys may equal its own.
    member: Option<i64>,
}

impl Relation {
    fn read(row: &PgRow) -> Result<Self, sqlx::Error> {
        Ok(Self {
            oid: row.try_get(0)?,
            schema: row.try_get(1)?,
            name: row.try_get(2)?,
            root: (row.try_get(3)?, row.try_get(4)?),
            columns: row.try_get(5)?,
            shows_xmin: row.try_get(6)?,
            member: row.try_get(7)?,
        })
    }

    fn may_be(&self, LockedTable { table, .. }: &LockedTable) -> bool {
        self.name == table.name
            && table
                .schema
                .as_ref()
                .is_none_or(|name| *name == self.schema)
    }

    /// The condition that a row of `locked` is none of those that branches have `written` in this
    /// relation.
    fn exclude(
        &self,
        locked: &LockedTable,
        namesakes: &[&Self],
        written: &[&WrittenKeys],
    ) -> Result<Option<String>, Error> {
        let is_own = |it: &&&WrittenKeys| *it.schema == self.root.0 && *it.table == self.root.1;
        let Some(names) = written.iter().find(is_own).map(|it| &it.columns) else {
            return Ok(None);
        };
        let has_key = |relation: &&Self| {
            let has = |name: &Arc<str>| relation.columns.iter().any(|column| **column == **name);
            names.iter().all(has)
        };
        if !has_key(&self) {
            return Err(Error::Statement {
                part: format!(
                    "SKIP LOCKED cannot pass over the undecided rows of {}, whose key is no part of {}",
                    self.root.1, self.name
                ),
                advice: format!("select from {} itself", self.root.1),
            });
        }
        let list = |prefix: &str| {
            let columns = names.iter().map(|name| format!("{prefix}{}", quote(name)));
            Vec::from_iter(columns).join(", ")
        };
        let key = if namesakes.iter().all(has_key) {
            format!("ROW({})", list(&format!("{}.", locked.reference)))
        } else {
            // The outer query supplies the columns that the statement's table may lack.
            format!(
                "(SELECT (SELECT ROW({}) FROM (SELECT {}.*) accede_row) FROM (SELECT {}) accede_others)",
                list(""),
                locked.reference,
                list("NULL AS ")
            )
        };
        let keys = written.iter().filter(is_own).flat_map(|it| &it.keys);
        let keys = Vec::from_iter(keys.take(MAX_SKIPPED_ROWS).map(String::as_str));
        let member = self
            .member
            .filter(|_| namesakes.iter().all(|it| it.shows_xmin));
        let is_member = member.map(|oid| format!(" AND {}.tableoid = {oid}", locked.reference));
        // CASE keeps the planner from estimating the selectivity of each key.
        Ok(Some(format!(
            "CASE WHEN {}::regclass::oid = {}{} \
             AND pg_catalog.encode(pg_catalog.substr(pg_catalog.record_send({key}), {}), 'hex') \
             = ANY (pg_catalog.string_to_array('{}', ',')) THEN false ELSE true END",
            literal(&quoted_name(&locked.table)),
            self.oid,
            is_member.unwrap_or_default(),
            KEY_HEADER + 1,
            keys.join(","),
        )))
    }
}

/// Reads the undo records on one of the agent's own connections, which sees the latest ones.
pub(super) struct Records<'a, R> {
    pub(super) pool: &'a AtPool,
    /// Runs a text and returns its rows.
    pub(super) run: R,
    /// See [`undecided::query`].
    pub(super) has_checkpoint: bool,
}

impl<R: Fn(String) -> F, F: Future<Output = Result<Vec<PgRow>, Error>>> Records<'_, R> {
    /// The filters for a statement that runs under `xid`, if it needs any.
    pub(super) async fn skip_filters(
        &self,
        sql: &str,
        xid: Option<Xid>,
    ) -> Result<Option<Filters>, Error> {
        let (syntax, mut conditions) = (Syntax::Postgres, Vec::new());
        let tables = tables(sql, syntax);
        if tables.is_empty() {
            return Ok(None);
        }
        let failed = || Error::database(undecided::LOOKING);
        let rows = (self.run)(format!(
            "{}; {}",
            unfinished_query(),
            relations_query(&tables)
        ))
        .await?;
        let (first, rest) = rows.split_first().expect("a snapshot is one row");
        let unfinished = Unfinished::read(first).map_err(failed())?;
        let relations: Result<Vec<_>, _> = rest.iter().map(Relation::read).collect();
        let relations = relations.map_err(failed())?;
        let listing = self.undecided(&relations, xid).await?;
        let is_other = |writer: i64| Xid::from_u64(writer.cast_unsigned()) != xid;
        let others = listing.iter().filter(|((writer, _), _)| is_other(*writer));
        let written = Vec::from_iter(others.flat_map(|(_, tables)| tables.iter()));
        for locked in tables {
            let namesakes = Vec::from_iter(relations.iter().filter(|it| it.may_be(&locked)));
            let mut own = Vec::new();
            for relation in &namesakes {
                own.extend(relation.exclude(&locked, &namesakes, &written)?);
            }
            if !namesakes.is_empty() && namesakes.iter().all(|relation| relation.shows_xmin) {
                own.push(unfinished.exclude(&locked.reference));
            }
            conditions.extend(own.into_iter().map(|condition| (locked.clone(), condition)));
        }
        Ok((!conditions.is_empty()).then_some(Filters { syntax, conditions }))
    }

    /// What the undecided branches that have written these relations can still undo. Those of `xid`
    /// may be missing.
    async fn undecided(
        &self,
        relations: &[Relation],
        xid: Option<Xid>,
    ) -> Result<Arc<Listing<Vec<WrittenKeys>>>, Error> {
        let names = Vec::from_iter(relations.iter().map(|relation| relation.root.1.clone()));
        let (listings, mut listing) = (&self.pool.own().written_keys, Listing::new());
        if let Some(writers) = self.pool.writers_in_crowd(&names).await {
            let (known, new) = relist(&listings.last(&names), writers);
            listing = known;
            if !new.is_empty() {
                let condition = format!(
                    "(xid, branch_id) IN (SELECT * FROM unnest('{}'::int8[], '{}'::int4[]))",
                    undone::array(new.iter().map(|id| id.0)),
                    undone::array(new.iter().map(|id| id.1.into()))
                );
                self.read(&condition, &names, &mut listing).await?;
            }
            let listing = Arc::new(listing);
            listings.keep(&names, &listing);
            return Ok(listing);
        }
        listings.forget();
        let key = |Relation { root, .. }: &Relation| hash(&lock_key::start(&root.0, &root.1, ""));
        let condition = undecided::has_any(&Vec::from_iter(relations.iter().map(key)));
        let listed = (self.run)(undecided::query(&condition, self.has_checkpoint)).await?;
        let writers = (self.pool.undecided_among(undecided::xids(&listed), xid)).await;
        if !writers.is_empty() {
            let writers = undone::array(writers.into_iter());
            let condition = format!("xid = ANY ('{writers}') AND ({condition})");
            self.read(&condition, &names, &mut listing).await?;
        }
        Ok(Arc::new(listing))
    }

    /// Adds the open records that meet `condition` to a listing, with their keys in these tables.
    async fn read(
        &self,
        condition: &str,
        tables: &[String],
        listing: &mut Listing<Vec<WrittenKeys>>,
    ) -> Result<(), Error> {
        let query = format!(
            "SELECT xid, branch_id, rollback_info FROM undo_log WHERE log_status = {UNDOABLE} AND {condition}"
        );
        for row in (self.run)(query).await? {
            let (xid, branch, record) = <(i64, i32, Vec<u8>)>::from_row(&row)
                .map_err(Error::database(undecided::LOOKING))?;
            // The rollback of a damaged record is stuck whatever happens to its rows.
            let mut written = UndoRecord::decode(&record).unwrap_or_default().tables;
            written.retain(|undo| tables.iter().any(|name| **name == *undo.name));
            let keys = written.into_iter().map(WrittenKeys::of);
            listing.insert((xid, branch), Arc::new(keys.collect()));
        }
        Ok(())
    }
}

impl AtConnection {
    /// The filters for a statement of the branch, if it needs any.
    pub(super) async fn skip_filters(&mut self, sql: &str) -> Result<Option<Filters>, Error> {
        let (xid, pool) = (self.xid(), &self.pool);
        let run = |query: String| async move {
            let rows = sqlx::raw_sql(AssertSqlSafe(query)).fetch_all(pool.phase_two());
            rows.await.map_err(Error::database(undecided::LOOKING))
        };
        let records = Records {
            pool,
            run,
            has_checkpoint: false,
        };
        records.skip_filters(sql, xid).await
    }
}
