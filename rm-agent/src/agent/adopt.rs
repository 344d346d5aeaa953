//! Moves a database to another cluster when its own coordinator is permanently gone.

use std::{fmt, sync::Arc, time::Duration};

use accede_link::session::ClusterId;
use sqlx::{MySql, Postgres, Sqlite};
use uuid::Uuid;

use super::{
    database::{CheckError, Database, Ledger, LeftoverKind, PhaseTwoError},
    running::Prepared,
};
use crate::error::failed_while;
use crate::{
    engine::{
        AtPool, AtPoolBuilder,
        phase_two::finish::PhaseTwo,
        schema::{Kind, kind},
    },
    error::Error,
};

/// The resource name of the pools that schema commands open. It is never sent to a coordinator.
const NAME: &str = "database";
/// Number of rows that are read per query.
const BATCH: usize = 500;

/// The result of moving a database to another cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Adoption {
    /// The database now belongs to the new cluster.
    Done {
        /// The cluster that the database belonged to before, if any. This is the new cluster if no
        /// change was needed.
        former: Option<ClusterId>,
    },
    /// Nothing was changed: the database has unfinished branches, whose outcome only its former
    /// cluster knows.
    Refused(StillOpen),
}

/// The unfinished work that a cluster's transactions have left in a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StillOpen {
    /// The cluster that the database belongs to.
    pub cluster: ClusterId,
    /// Number of AT undo records.
    pub undo_records: u64,
    /// Number of unfinished TCC tries, 3PC promises, XA branches and saga branches.
    pub fences: u64,
    /// Number of prepared transactions.
    pub prepared: u64,
}

impl StillOpen {
    fn is_none(&self) -> bool {
        (self.undo_records, self.fences, self.prepared) == (0, 0, 0)
    }
}

impl fmt::Display for StillOpen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            cluster,
            undo_records,
            fences,
            prepared,
        } = self;
        write!(
            f,
            "the database belongs to cluster {cluster}, which has unfinished work in it: \
             {undo_records} rows of undo_log, {fences} of accede_fence, {prepared} prepared \
             transactions; start that cluster's coordinator with its data directory to finish \
             them. If the directory is permanently lost, fix the affected data manually and \
             delete them, or recreate the database if it is only for tests"
        )
    }
}

pub(crate) async fn adopt(url: &str, to: ClusterId) -> Result<Adoption, Error> {
    let to = Uuid::from_bytes(*to.as_bytes());
    match kind(url)? {
        Kind::Postgres => hand_over(&unattached_postgres(url)?, to).await,
        Kind::MariaDb => hand_over(&unattached::<MySql>(url)?, to).await,
        Kind::Sqlite => hand_over(&unattached::<Sqlite>(url)?, to).await,
    }
}

/// Opens a pool that is connected to no coordinator, and so takes part in no global transaction.
pub(crate) fn unattached<DB: PhaseTwo>(url: &str) -> Result<AtPool<DB>, Error> {
    build(AtPool::builder(url))
}

/// Like `unattached`, for PostgreSQL. The pool works with or without a connection pooler.
pub(crate) fn unattached_postgres(url: &str) -> Result<AtPool<Postgres>, Error> {
    build(AtPool::<Postgres>::builder(url).behind_pooler())
}

pub(crate) fn build<DB: PhaseTwo>(pool: AtPoolBuilder<DB>) -> Result<AtPool<DB>, Error> {
    let registrar = Arc::clone(Prepared::new(&[NAME]).registrar());
    pool.resource(NAME).build(registrar)
}

pub(super) async fn hand_over(database: &dyn Database, to: Uuid) -> Result<Adoption, Error> {
    let belongs_to = database.check().await.map_err(failed)?.cluster_id;
    let former = belongs_to.map(|id| ClusterId::from_bytes(id.into_bytes()));
    let Some(from) = belongs_to.filter(|from| *from != to) else {
        database.claim(to.into_bytes()).await.map_err(failed)?;
        return Ok(Adoption::Done { former });
    };
    let mut open = still_open(database, from).await?;
    if open.is_none() {
        database.hand_over(from, to).await.map_err(failed)?;
        // Look for unfinished branches again: any that were written since the first check belong to
        // the former cluster.
        open = still_open(database, from).await?;
        if open.is_none() {
            return Ok(Adoption::Done { former });
        }
        database.hand_over(to, from).await.map_err(failed)?;
    }
    Ok(Adoption::Refused(open))
}

async fn still_open(database: &dyn Database, cluster: Uuid) -> Result<StillOpen, Error> {
    let prepared = database.prepared(Duration::ZERO, 1).await;
    Ok(StillOpen {
        cluster: ClusterId::from_bytes(cluster.into_bytes()),
        undo_records: count_unfinished(database, Ledger::UNDO).await?,
        fences: count_unfinished(database, Ledger::FENCES).await?,
        prepared: prepared.map_err(|error| read_error(&error))?.ours,
    })
}

/// Counts the unfinished branches in `undo_log` or `accede_fence`. Rows that only mark a branch as
/// finished are harmless and are not counted.
async fn count_unfinished(database: &dyn Database, ledger: Ledger) -> Result<u64, Error> {
    let (mut count, mut after) = (0, None);
    loop {
        let found = database
            .unfinished(ledger, after, BATCH)
            .await
            .map_err(|error| read_error(&error))?;
        let Some(last) = found.last() else {
            return Ok(count);
        };
        after = Some(last.key);
        let unfinished = found.iter().filter(|row| row.kind == LeftoverKind::Undo);
        count += unfinished.count() as u64;
    }
}

fn failed(error: CheckError) -> Error {
    match error {
        CheckError::Wrong(error) => error,
        CheckError::Unavailable(reason) => adoption_error(reason),
    }
}

fn read_error(error: &PhaseTwoError) -> Error {
    adoption_error(error.to_string())
}

fn adoption_error(reason: String) -> Error {
    failed_while("checking for unfinished branches", reason)
}
