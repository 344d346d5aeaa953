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
    /// All its statements together.
    migration: Migration,
    /// A snapshot from before its first statement.
    since: Option<Snapshot>,
}

impl Migrating {
    /// A migration that only extends its tables commits unchecked, so that it can run under load.
    pub(super) fn needs_check(&self) -> bool {
        self.migration.reach > Reach::Extends
    }
}

/// The SQL condition that a row of `pg_class` has one of these names.
fn is_named(alias: &str, names: &[String]) -> String {
    let names = Vec::from_iter(names.iter().map(|name| literal(name))).join(", ");
    format!("{alias}.relname = ANY (ARRAY[{names}]::name[])")
}

/// The SQL condition that a migration has changed or copied the table `c`, whose partition root is `root`.
/// Its session's locks `l` meet `own`.
fn is_migrated(migration: &Migration, own: &str) -> String {
    let has_lock = |mode: &str| {
        format!(
            "c.oid IN (SELECT l.relation FROM pg_catalog.pg_locks l WHERE {own} AND l.mode LIKE '{mode}')"
        )
    };
    if migration.reach == Reach::Copies {
        return has_lock("%");
    }
    // Adding a foreign key takes the weaker lock on both of its tables, and dropping one takes the
    // stronger lock. Neither touches the rows of the referenced table.
    let (weaker, stronger) = (
        has_lock("ShareRowExclusiveLock"),
        has_lock("AccessExclusiveLock"),
    );
    let [named, named_root, named_child] =
        ["c", "root", "child"].map(|it| is_named(it, &migration.names));
    format!(
        "CASE WHEN {} OR {named} OR {named_root} THEN {weaker} OR {stronger} \
         ELSE {stronger} AND NOT EXISTS ( \
           SELECT FROM pg_catalog.pg_class child JOIN pg_catalog.pg_constraint k ON k.conrelid = child.oid \
           WHERE {named_child} AND k.confrelid = root.oid) END",
        migration.goes_further
    )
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
        migration: &Migration,
        earlier: Option<Migrating>,
        backend: Option<i32>,
    ) -> Result<Migrating, Error> {
        if let Some(earlier) = earlier {
            return Ok(Migrating {
                migration: earlier.migration.and(migration.clone()),
                ..earlier
            });
        }
        let named = is_named("c", &migration.names);
        let tables = self.migrated_tables(&named, "true").await?;
        self.wait_for_migrated(branch, &tables, backend).await?;
        let rows = self.read_undo_log(undone::SNAPSHOT.to_owned()).await?;
        Ok(Migrating {
            migration: migration.clone(),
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
        let (own, migration) = (format!("l.pid = {backend}"), &migrating.migration);
        let (locked, copies) = (
            is_migrated(migration, &own),
            migration.reach == Reach::Copies,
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

    /// The hashes by which undo records list the tables `c` that meet `condition`, or their partition
    /// `root`. There are none if a lock `l` that meets `own` keeps the records from being read, as when a
    /// test empties all tables.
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
