//! The SQL with which a read waits for the undecided writers of its rows, unless its own
//! [evidence](super::evidence) shows that there are none.
//!
//! 1. [`undecided_query`] finds the tables that held or prepared branches have written. Most reads
//!    end here.
//! 2. A *probe* repeats the read's search, and returns the rows that may be locked.
//! 3. A [`RowWait`] waits for those of them that such a branch has locked now.

use std::{
    collections::{BTreeSet, HashMap},
    ops::Range,
    time::Duration,
};

use accede_proto::Xid;

use super::{Catalog, Options, Simple, Sql, settings::literal};

/// The undecided global transactions that have written each table, by the table's name.
pub type Undecided = HashMap<String, BTreeSet<Xid>>;

/// A query that neither writes nor locks. All ranges are offsets in its statement's text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Query {
    /// The whole query.
    pub span: Range<usize>,
    /// The SELECTs in it that read tables, at any depth.
    pub selects: Vec<Select>,
    /// Present if the query can bring its own evidence.
    pub simple: Option<Simple>,
}

/// One SELECT of a [`Query`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Select {
    /// The nearest WITH clause that the SELECT follows or is part of. It may be empty.
    pub with: Range<usize>,
    /// From the word SELECT to the last result column.
    pub columns: Range<usize>,
    /// The FROM and WHERE clauses.
    pub source: Range<usize>,
    /// The remaining clauses, if they limit the number of rows.
    pub limit: Option<Range<usize>>,
    /// The SELECT follows EXISTS, so one row decides it.
    pub needs_one_row: bool,
    /// The name of each table in FROM, and the word by which its columns are qualified.
    pub tables: Vec<(String, Range<usize>)>,
}

/// A SELECT that ends in a locking clause. All positions are offsets in its statement's text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Locking {
    /// The whole query.
    pub span: Range<usize>,
    /// The end of the last result column, or else of the word SELECT.
    pub columns_end: usize,
    /// There are result columns.
    pub has_columns: bool,
    /// Where NOWAIT would stand, unless the clause has that or SKIP LOCKED.
    pub nowait_at: Option<usize>,
    /// The locked tables, as in [`Select::tables`].
    pub tables: Vec<(String, Range<usize>)>,
}

impl Locking {
    /// The query that takes the same locks, and counts the rows' recent lockers.
    pub(super) fn probe(&self, sql: &Sql, adds_nowait: bool, counts_rollbacks: bool) -> Vec<u8> {
        // A row that its locker has updated keeps that lock in its new version.
        let mark = |(_, alias): &(String, Range<usize>)| {
            let alias = &sql.text[alias.clone()];
            [b"NULLIF(", alias, b".xmax, ", alias, b".xmin)"].concat()
        };
        let marks = Vec::from_iter(self.tables.iter().map(mark)).join(&b',');
        let nowait_at = self.nowait_at.filter(|_| adds_nowait);
        let clause_end = nowait_at.unwrap_or(self.span.end);
        let (before, after) = include_str!("probe/lockers.sql")
            .split_once("{query}")
            .expect("the file has this placeholder");
        let after = after.replace("{counts_rollbacks}", &counts_rollbacks.to_string());
        [
            before.as_bytes(),
            &sql.text[self.span.start..self.columns_end],
            if self.has_columns { b", " } else { b" " },
            b"ARRAY[",
            &marks,
            b"] AS accede_marks ",
            &sql.text[self.columns_end..clause_end],
            if nowait_at.is_some() { b" NOWAIT" } else { b"" },
            &sql.text[clause_end..self.span.end],
            after.as_bytes(),
        ]
        .concat()
    }
}

impl Query {
    /// The writers of the query's tables.
    pub(super) fn writers(&self, undecided: &Undecided) -> BTreeSet<Xid> {
        let tables = self.selects.iter().flat_map(|select| &select.tables);
        tables
            .filter_map(|(name, _)| undecided.get(name))
            .flatten()
            .copied()
            .collect()
    }

    /// The probes for one SELECT, the most exact first. The server may reject any of them, such as
    /// one with an aggregate, or with a column of an enclosing SELECT.
    pub(super) fn probes(
        &self,
        select: &Select,
        sql: &Sql,
        undecided: &Undecided,
        catalog: &Catalog,
    ) -> Vec<Vec<u8>> {
        let text = |span: &Range<usize>| &sql.text[span.clone()];
        let written = select
            .tables
            .iter()
            .filter(|(name, _)| undecided.contains_key(name));
        let rows: Vec<_> = written.map(|(_, alias)| locked_row(text(alias))).collect();
        if rows.is_empty() {
            return Vec::new();
        }
        let column = [b" ARRAY[", &rows.join(&b',')[..], b"] AS accede_rows "].concat();
        let (with, source) = (text(&select.with), text(&select.source));
        // ORDER BY may refer to the result columns.
        let limited = select.limit.as_ref().map(|limit| {
            [
                with,
                b" ",
                text(&select.columns),
                b",",
                &column,
                source,
                b" ",
                text(limit),
            ]
            .concat()
        });
        let limit = if select.needs_one_row { " LIMIT 1" } else { "" };
        let alone = [b" SELECT", &column[..], source, limit.as_bytes()].concat();
        // A WITH query may have the name of the table that it reads.
        let in_context = (!with.is_empty()).then(|| [with, &alone].concat());
        // The server never runs an unused WITH query, but takes the parameters' types from it.
        let probe = |search: Vec<u8>| {
            [
                b"WITH accede_read AS (",
                text(&self.span),
                b") SELECT pg_catalog.string_agg(DISTINCT accede_row, ' ') FROM (",
                &search,
                b") found, pg_catalog.unnest(accede_rows) accede_row",
            ]
            .concat()
        };
        limited
            .into_iter()
            .chain(in_context)
            .chain([alone])
            .filter(|search| catalog.may_repeat(sql, search))
            .map(probe)
            .collect()
    }
}

/// An expression for a row's table and place, such as `16384/(0,1)`, unless it is certainly free.
fn locked_row(table: &[u8]) -> Vec<u8> {
    // An xmax stays after its transaction has ended. SQL cannot see whether it is a transaction's id
    // or a multixact's, so it must be outdated as the one and unassigned as the other. A row that its
    // locker has updated keeps that transaction's id in its new version.
    let template = "CASE WHEN @.xmax <> '0' AND (pg_catalog.mxid_age(@.xmax) > 0 OR @.xmax <> @.xmin \
        AND pg_catalog.age(@.xmax) <= (SELECT pg_catalog.age(pg_snapshot_xmin(pg_current_snapshot())::xid))) \
        THEN @.tableoid::text || '/' || @.ctid::text END";
    let parts: Vec<_> = template.split('@').map(str::as_bytes).collect();
    parts.join(table)
}

/// The query for the pairs in [`Undecided`]. A partition's writers count for its parents too.
#[must_use]
pub fn undecided_query(options: &Options) -> String {
    let is_mark = options.is_mark;
    format!(
        "WITH RECURSIVE locks AS ( \
           SELECT relation, string_agg(lpad(to_hex(objid::int8), 8, '0'), '') \
             FILTER (WHERE {is_mark}) OVER (PARTITION BY virtualtransaction ORDER BY classid \
               ROWS BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING) AS xid \
           FROM pg_catalog.pg_locks WHERE granted AND (mode = 'RowExclusiveLock' OR {is_mark}) \
             AND database = (SELECT oid FROM pg_catalog.pg_database WHERE datname = current_database()) \
         ), written AS (SELECT relation, xid FROM locks WHERE relation IS NOT NULL AND xid IS NOT NULL \
           UNION SELECT inhparent, xid FROM written JOIN pg_catalog.pg_inherits ON inhrelid = relation) \
         SELECT (SELECT relname FROM pg_catalog.pg_class WHERE oid = relation AND relkind IN ('r', 'p')), xid FROM written"
    )
}

/// A wait until none of the `writers` locks one of the `rows` that probes have found.
pub(super) struct RowWait<'a> {
    pub(super) rows: &'a str,
    pub(super) writers: &'a BTreeSet<Xid>,
    pub(super) limit: Duration,
    /// A longer `lock_timeout` of the session replaces the limit.
    pub(super) may_extend: bool,
}

impl RowWait<'_> {
    /// The statement and its parameters. It calls the function in `schema`, or else contains its body.
    pub(super) fn statement(
        &self,
        schema: Option<&str>,
        options: &Options,
    ) -> (String, Vec<String>) {
        let writers = Vec::from_iter(self.writers.iter().map(Xid::to_string));
        let writers = format!("{{{}}}", writers.join(","));
        let limit_ms = self.limit.as_millis().to_string();
        let may_extend = self.may_extend.to_string();
        if let Some(schema) = schema {
            let call = format!(
                "SELECT {schema}.accede_await_writers($1::text, $2::text[], $3::bigint, $4::boolean)"
            );
            return (
                call,
                vec![self.rows.to_owned(), writers, limit_ms, may_extend],
            );
        }
        let block = format!(
            "DO $$ DECLARE locked_rows text := {}; awaited text[] := '{writers}'; \
             limit_ms bigint := {limit_ms}; may_extend boolean := {may_extend}; BEGIN {}; END $$",
            literal(self.rows.as_bytes()),
            options.wait_block
        );
        (block, Vec::new())
    }
}
