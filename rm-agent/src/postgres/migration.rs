//! The waits of a [migration](crate::engine::migration) on PostgreSQL, in the library and in the proxy.
//!
//! The tables are looked up on the agent's own connections. Those still see a table that the
//! migration has dropped or renamed, under the name that the undo records have.

use sqlx::{Row as _, postgres::PgRow};

use super::{
    AtPool, Branch,
    settings::literal,
    undecided::{self, Unknown},
    undone,
};
use crate::{
    at::{
        access::{Migration, Reach},
        lock_key::{self, hash},
    },
    engine::{
        migration::undecided_in_table,
        reads::{Basis, Snapshot},
    },
    error::Error,
    limits,
};

/// What the commit of a transaction with a migration needs to know.
#[derive(Clone, Debug)]
pub(super) struct Migrating {
    reach: Reach,
    /// The names in its statements.
    names: Vec<String>,
    /// A snapshot from before its first statement.
    since: Option<Snapshot>,
}

impl Migrating {
    /// A migration that only extends its tables commits unchecked, so that it can run under load.
    pub(super) fn needs_check(&self) -> bool {
        self.reach > Reach::Extends
    }
}

/// The SQL condition that a row of `pg_class` has one of these names.
fn is_named(alias: &str, names: &[String]) -> String {
    let names = Vec::from_iter(names.iter().map(|name| literal(name))).join(", ");
    format!("{alias}.relname = ANY (ARRAY[{names}]::name[])")
}

/// Has a row for each session that has waited a while for a lock of the session `backend`.
fn blocked_sessions(backend: i32) -> String {
    format!(
        "SELECT FROM pg_catalog.pg_locks WHERE NOT granted \
         AND waitstart < pg_catalog.clock_timestamp() - interval '{} ms' \
         AND {backend} = ANY (pg_catalog.pg_blocking_pids(pid))",
        limits::UNDO_GRACE.as_millis()
    )
}

impl AtPool {
    /// Precedes a migration. One that follows an `earlier` one in its transaction does not wait here,
    /// because it holds the locks that the writers need. `backend` is the session, if that may have
    /// other locks.
    pub(super) async fn before_migration(
        &self,
        branch: &Branch,
        Migration { reach, names }: &Migration,
        earlier: Option<Migrating>,
        backend: Option<i32>,
    ) -> Result<Migrating, Error> {
        if let Some(earlier) = earlier {
            let reach = earlier.reach.max(*reach);
            let names = [&earlier.names[..], names].concat();
            return Ok(Migrating {
                reach,
                names,
                ..earlier
            });
        }
        let tables = self.migrated_tables(&is_named("c", names), "true").await?;
        self.wait_for_migrated(branch, &tables, backend).await?;
        let rows = self.read_undo_log(undone::SNAPSHOT.to_owned()).await?;
        Ok(Migrating {
            reach: *reach,
            names: names.clone(),
            since: rows.first().and_then(undone::snapshot_in),
        })
    }

    /// Precedes the commit of a migration in the session `backend`, whose locks show what it has done.
    pub(super) async fn confirm_migration(
        &self,
        branch: &Branch,
        migrating: &Migrating,
        backend: i32,
    ) -> Result<(), Error> {
        let (own, copies) = (
            format!("l.pid = {backend}"),
            migrating.reach == Reach::Copies,
        );
        // Dropping a foreign key also locks the table that it references, but leaves its rows alone.
        let locked = format!(
            "c.oid IN (SELECT l.relation FROM pg_catalog.pg_locks l WHERE {own} \
               AND ({copies} OR l.mode = 'AccessExclusiveLock')) \
             AND ({copies} OR {} OR NOT EXISTS ( \
               SELECT FROM pg_catalog.pg_class child JOIN pg_catalog.pg_constraint k ON k.conrelid = child.oid \
               WHERE {} AND k.confrelid = root.oid))",
            is_named("root", &migrating.names),
            is_named("child", &migrating.names)
        );
        let tables = self.migrated_tables(&locked, &own).await?;
        self.wait_for_migrated(branch, &tables, Some(backend))
            .await?;
        // A copy does not keep an undo from restoring the rows that it has read.
        let mut basis = Basis::default();
        (basis.snapshot, basis.keys) = (migrating.since.clone().filter(|_| copies), tables);
        let checked = undone::check_basis(self, &basis).await;
        checked.map_err(|error| undone::explain(error, &basis))
    }

    /// Waits for the undecided writers of these tables, but gives way if others queue up behind the locks
    /// of the session `backend`. An awaited transaction may be among them.
    async fn wait_for_migrated(
        &self,
        branch: &Branch,
        tables: &[i64],
        backend: Option<i32>,
    ) -> Result<(), Error> {
        if tables.is_empty() {
            return Ok(());
        }
        let run = |condition| async move {
            let writers = self.awaited(condition, backend).await?;
            if let Some((first, backend)) = writers.first().zip(backend)
                && !self
                    .read_undo_log(blocked_sessions(backend))
                    .await?
                    .is_empty()
            {
                return Err(undecided_in_table(*first));
            }
            Ok(writers)
        };
        undecided::wait(branch, Unknown::Migrated(tables), run).await
    }

    /// The hashes by which undo records list the tables `c` that meet `condition`, or their partition `root`. There are none if a
    /// lock `l` that meets `own` keeps the records from being read, as when a test empties all tables.
    async fn migrated_tables(&self, condition: &str, own: &str) -> Result<Vec<i64>, Error> {
        let query = format!(
            "SELECT DISTINCT n.nspname::text, root.relname::text FROM pg_catalog.pg_class c
             JOIN pg_catalog.pg_class root ON root.oid = coalesce(pg_catalog.pg_partition_root(c.oid), c.oid)
             JOIN pg_catalog.pg_namespace n ON n.oid = root.relnamespace
             WHERE c.relkind IN ('r', 'p') AND {condition} AND NOT EXISTS (
               SELECT FROM pg_catalog.pg_locks l JOIN pg_catalog.pg_database d ON d.oid = l.database
               WHERE {own} AND l.granted AND l.mode = 'AccessExclusiveLock'
                 AND l.relation = pg_catalog.to_regclass('undo_log') AND d.datname = pg_catalog.current_database())"
        );
        let key = |row: &PgRow| Ok(hash(&lock_key::start(row.try_get(0)?, row.try_get(1)?, "")));
        let rows = self.read_undo_log(query).await?;
        let keys: Result<_, sqlx::Error> = rows.iter().map(key).collect();
        keys.map_err(Error::database(undecided::LOOKING))
    }
}
