//! Answers `accede schema check --proxy`, by passing a sample change of each table through the
//! checks that the proxy applies at a commit.

use std::sync::Arc;

use accede_link::context::TransactionContext;
use accede_proto::Xid;
use bytes::Bytes;
use sqlx::{Row as _, postgres::PgRow};

use super::{capture_status, damage};
use crate::{
    at::{image::RowImage, table::Table, undo::RowChange},
    context::Kind,
    engine::{
        planning::{samples::refusal, trigger_events},
        schema::{KeptKey, ProxySupport, Refusal, TableSupport},
        transaction::{cascade::is_cascaded, modes::Modes},
        xa::Ending,
    },
    error::Error,
    postgres::{
        AtPool, Branch,
        begin::begin_non_branch,
        capture::Capture,
        plan::lacks_capture,
        proxied::{Mode, Proxied},
    },
};

/// The tables that the capture covers, whether or not it is installed.
const TABLES: &str = concat!(
    "WITH own AS (",
    include_str!("../own_tables.sql"),
    ")
SELECT c.oid::int8, n.nspname || '.' || c.relname, c.oid IN (SELECT id FROM own),
       has_schema_privilege(n.oid, 'USAGE')
FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind IN ('r', 'p') AND c.relpersistence <> 't' AND NOT c.relispartition
  AND n.nspname NOT IN ('information_schema', 'accede_capture') AND n.nspname !~ '^(pg_|_timescaledb)'
  AND c.oid NOT IN (SELECT id FROM own WHERE NOT is_undone)
  AND NOT EXISTS (SELECT FROM pg_catalog.pg_depend d WHERE d.deptype = 'e'
                  AND d.classid = 'pg_catalog.pg_class'::regclass AND d.objid = c.oid)
ORDER BY n.nspname, c.relname"
);

/// Lists the tables and partitions that lack the capture triggers. The planner sees only a table's
/// own triggers, whereas a commit also checks those of its partitions.
const UNCAPTURED: &str =
    "SELECT name::oid::int8 FROM accede_capture.tables WHERE state IN ('missing', 'not owned')";

/// A row of [`TABLES`].
struct Listed {
    oid: u32,
    name: String,
    /// The table is one of Accede's own that are captured like the application's.
    is_own: bool,
    /// The proxy's role has USAGE on the table's schema.
    is_visible: bool,
}

pub(crate) async fn check(pool: &AtPool, mode: Mode) -> Result<ProxySupport, Error> {
    pool.check().await?;
    damage::check(pool.phase_two()).await?;
    let failed = || Error::database("checking the capture");
    let mut support = ProxySupport::default();
    let mut kept = None;
    if mode == Mode::At {
        let status = capture_status::problem_and_kept_tables(pool.phase_two()).await;
        (support.problem, kept) = status.map_err(failed())?;
    }
    if support.problem.is_none() {
        support.problem = match Proxied::new(pool.clone(), mode).check().await {
            Ok(()) => None,
            Err(error @ (Error::Configuration(_) | Error::PreparedOff { .. })) => {
                Some(error.to_string())
            }
            Err(error) => return Err(error),
        };
    }
    let Some(kept) = kept else {
        return Ok(support);
    };
    let keys = capture_status::kept_keys(pool.phase_two(), &kept).await;
    support.kept_keys = keys.map_err(failed())?;
    let uncaptured = match support.problem {
        None => list(pool, UNCAPTURED, read_oid).await?,
        Some(_) => Vec::new(),
    };
    for listed in list(pool, TABLES, read_listed).await? {
        if kept.contains(&listed.oid) {
            support.kept.push(listed.name);
            continue;
        }
        let mut refusals = judge(pool, &listed, uncaptured.contains(&listed.oid)).await?;
        add_kept_keys(&mut refusals, &listed.name, &support.kept_keys);
        if !listed.is_own || refusals.iter().any(Option::is_some) {
            let [insert, update, delete] = refusals;
            support.tables.push(TableSupport {
                table: listed.name,
                insert,
                update,
                delete,
            });
        }
    }
    Ok(support)
}

async fn list<T>(
    pool: &AtPool,
    sql: &'static str,
    read: fn(&PgRow) -> Result<T, sqlx::Error>,
) -> Result<Vec<T>, Error> {
    let rows = sqlx::raw_sql(sql).fetch_all(pool.phase_two()).await;
    let listed = rows.and_then(|rows| rows.iter().map(read).collect());
    listed.map_err(Error::database("listing the tables"))
}

fn read_oid(row: &PgRow) -> Result<u32, sqlx::Error> {
    let oid: i64 = row.try_get(0)?;
    u32::try_from(oid).map_err(|error| sqlx::Error::Decode(error.into()))
}

fn read_listed(row: &PgRow) -> Result<Listed, sqlx::Error> {
    Ok(Listed {
        oid: read_oid(row)?,
        name: row.try_get(1)?,
        is_own: row.try_get(2)?,
        is_visible: row.try_get(3)?,
    })
}

/// Returns the refusal, if any, of an INSERT, an UPDATE and a DELETE on the table.
async fn judge(
    pool: &AtPool,
    listed: &Listed,
    is_uncaptured: bool,
) -> Result<[Option<Refusal>; 3], Error> {
    let table = match describe(pool, listed).await {
        Ok(_) if is_uncaptured => Err(lacks_capture(listed.name.clone())),
        described => described,
    };
    let table = match table {
        Ok(table) => table,
        Err(error) => {
            let refusal = refusal(&listed.name, Err(error))?;
            return Ok([refusal.clone(), refusal.clone(), refusal]);
        }
    };
    let mut refusals = [None, None, None];
    for (found, change) in refusals.iter_mut().zip(sample_changes(&table)) {
        *found = refusal(&listed.name, try_change(pool, &table, change).await)?;
    }
    Ok(refusals)
}

async fn describe(pool: &AtPool, listed: &Listed) -> Result<Arc<Table>, Error> {
    if !listed.is_visible {
        return Err(Error::Table {
            table: listed.name.clone(),
            part: "the proxy's role has no USAGE privilege on its schema".to_owned(),
            advice: "grant USAGE on the schema to that role".to_owned(),
        });
    }
    let failed = || Error::database("reading the catalog");
    let mut pooled = pool.acquire_connection().await?;
    // Behind a pooler, only a transaction keeps its session.
    let begin = begin_non_branch(&mut pooled, pool, true, Modes::default());
    begin.await.map_err(failed())?;
    let info = pool
        .planner()
        .captured_table((listed.oid, 0), pooled.get())
        .await;
    pooled.roll_back().await.map_err(failed())?;
    Ok(Arc::clone(&info?.table))
}

/// Three made-up row changes: an insert, an update of all assignable columns outside the key, and a
/// delete.
fn sample_changes(table: &Table) -> [RowChange; 3] {
    let value = Some(Bytes::from_static(&[0; 8]));
    let values = vec![value; table.columns.len() + table.computed.len()];
    let (row, mut updated) = (
        RowImage {
            values: values.clone(),
        },
        RowImage { values },
    );
    for (position, column) in table.columns.iter().enumerate() {
        if !table.key.contains(&position) && !column.identity_always {
            updated.values[position] = None;
        }
    }
    [
        (None, Some(row.clone())),
        (Some(row.clone()), Some(updated)),
        (Some(row), None),
    ]
}

async fn try_change(pool: &AtPool, table: &Arc<Table>, change: RowChange) -> Result<(), Error> {
    let undo = trigger_events::undoing(change.0.is_some(), change.1.is_some());
    pool.planner().check_undoer(table, undo).await?;
    let xid = Xid::from_u64(1).expect("1 is an XID");
    let kind = Kind::Branch(TransactionContext::new(xid));
    let mut branch =
        Branch::new(kind, pool, Ending::Recorded).expect("a branch with an XID is not plain");
    branch.own.capture = Some(Capture::default());
    branch.changed_referenced = change.1.is_some() && is_cascaded(table, &change);
    branch.changes.record_observed(table, change.0, change.1)?;
    branch.changes.end_statement()?;
    // The values are made up, so the checks that depend on them are left out.
    let record = branch.changes.take_record();
    let checked = pool.planner().needs_triggers_off(&record, &branch).await;
    checked.map(drop)
}

/// Adds refusals for statements that reach a kept (never undone) child table through a trigger or a
/// foreign key action.
fn add_kept_keys(refusals: &mut [Option<Refusal>; 3], table: &str, keys: &[KeptKey]) {
    for key in keys.iter().filter(|key| key.parent == table) {
        let statements = refusals.iter_mut().zip(key.reaches_kept);
        for (refusal, _) in statements.filter(|(_, reaches)| *reaches) {
            refusal.get_or_insert_with(|| Refusal {
                reason: format!(
                    "a write to it reaches the kept table {}, which references it through {}",
                    key.child, key.key
                ),
                advice: "drop the foreign key, or do not keep the table".to_owned(),
            });
        }
    }
}
