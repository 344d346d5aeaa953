//! Checks and commits a branch whose local transaction runs on a client's connection through
//! `accede proxy`.
//!
//! The steps and their order are those of the library's own branches. The catalog is read on the
//! pool's connections, so the client's session sees only a few short statements.

mod answers;
mod checkpoint;
mod collisions;
mod commit;
mod forecast;
pub(crate) mod held;
mod hidden;
mod inquiries;
mod locked;
mod ordinary;
mod pauses;
mod roles;
mod searches;
mod shortcut;
mod skip_locked;
mod tables;
mod tracker;
pub(crate) mod waits;
mod xa_searches;

use std::{collections::BTreeSet, pin::Pin, sync::Arc, time::Duration};

use accede_proto::Xid;
use sqlx::FromRow as _;
use tokio::{sync::OnceCell, time::timeout};

pub use self::tracker::{Sent, Start, Tracker};
pub use super::duplicate::Duplicate;
use super::{
    AtPool, Branch, begin::begin_non_branch, capture::report::unknown_format,
    connection::PooledConnection, undone,
};
use crate::{
    context::Kind,
    engine::{reads::Snapshot, transaction::watch::Watch, xa::Ending},
    error::{Error, failed_while},
    limits::CAPTURE_RECHECK_TIMEOUT,
};

/// A statement, and its parameters in text format.
pub type Request = (String, Vec<String>);

/// Rows in text format.
type Rows = Vec<Vec<String>>;

/// A client's connection with an open transaction.
pub trait Connection: Send {
    /// A statement that the client has run, with its parameters.
    type Statement: Sync;

    /// Runs statements in one round trip, and returns all their rows. The first error skips the
    /// remaining statements. An error that ends the connection must not be returned as a database
    /// error.
    fn ask(
        &mut self,
        requests: &[Request],
    ) -> impl Future<Output = Result<Rows, sqlx::Error>> + Send;

    /// Like [`ask`](Self::ask), and also determines the statement's parameter types for
    /// [`ask_with`](Self::ask_with).
    fn describe(
        &mut self,
        requests: &[Request],
        statement: &Self::Statement,
    ) -> impl Future<Output = Result<Rows, sqlx::Error>> + Send;

    /// Runs `query` with the parameters of the client's `statement`, after the first request in
    /// `around` and before the second.
    fn ask_with(
        &mut self,
        around: &[Request; 2],
        query: &str,
        statement: &Self::Statement,
    ) -> impl Future<Output = Result<Rows, sqlx::Error>> + Send;

    /// The row images that the capture has announced, if they are probably all.
    fn expected_images(&self) -> Option<&str> {
        None
    }

    /// After an error, returns the rows that came before it.
    fn rows_before_error(&mut self) -> Rows;
}

/// Whether the proxy runs branches in AT or XA mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Branches commit with an undo record of the captured changes.
    At,
    /// Branches end with PREPARE TRANSACTION.
    Xa,
}

/// The global transaction, if any, that a client's local transaction belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The local transaction belongs to no global one, and runs unchanged.
    Plain,
    /// The local transaction is a branch of this global transaction.
    Global(Xid),
    /// The local transaction belongs to no global one, but commits only once no global transaction
    /// can undo the rows that it wrote.
    Local,
    /// The global transaction accepts no more work, so the local one may only read.
    Closed,
}

impl Scope {
    /// The scope as an argument of the capture's functions.
    fn text(self) -> String {
        match self {
            Self::Plain => String::new(),
            Self::Global(xid) => xid.to_string(),
            Self::Local => "local".to_owned(),
            Self::Closed => "closed".to_owned(),
        }
    }
}

/// Checks and commits the branches of the proxy for one database.
#[derive(Debug)]
pub struct Proxied {
    pool: AtPool,
    mode: Mode,
    facts: OnceCell<Facts>,
    locked: locked::Locked,
    tables: tables::Tables,
    forecasts: forecast::Forecasts,
    collisions: collisions::Collisions,
    /// The labels of the ordinary writes whose shortcut was refused lately.
    refused: pauses::Pauses,
    waits: Arc<waits::Waits>,
}

/// A future that completes with an error when the client cancels its statement.
type Canceled<'a> = Pin<&'a mut (dyn Future<Output = Error> + Send)>;

/// A client's local transaction, while the proxy checks or commits it.
pub struct Local<'a> {
    proxied: &'a Proxied,
    scope: Scope,
    /// The snapshot of its first join as the server has written it, or else empty.
    snapshot: String,
    branch: Branch,
    canceled: Canceled<'a>,
    /// The lock keys behind results such as "no such row" or "duplicate key", which
    /// [`confirm`](Self::confirm) has yet to check with the coordinator.
    unconfirmed: answers::Keys,
    /// The hashes of the tables behind such results, where the keys are unknown.
    unconfirmed_tables: BTreeSet<i64>,
    /// The queries for the rows that the last statement may have looked for and not found.
    lookups: Vec<searches::Lookup>,
    /// A later snapshot that still precedes all those results.
    snapshot_for_doubts: Option<Snapshot>,
    open: tracker::Open,
    /// The keys of the changed rows, if `open` needs them.
    changed_keys: answers::Keys,
}

impl std::fmt::Debug for Local<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Local")
            .field("scope", &self.scope)
            .finish_non_exhaustive()
    }
}

/// Facts about the database, read once on the agent's own session.
#[derive(Debug)]
struct Facts {
    /// The schema of `undo_log`, because a client has its own search path.
    schema: String,
    /// The agent's role; `None` for a superuser, who can finish any prepared transaction.
    role: Option<String>,
    /// Present in AT, if the role may read the checkpoint.
    checkpoints: Option<checkpoint::Checkpoints>,
}

/// The result of [`FACTS`]. Its last column says what the database lacks for AT.
type FactsRow = (String, Option<String>, bool, Option<String>);

const FACTS: &str = "
SELECT (SELECT relnamespace::regnamespace::text FROM pg_catalog.pg_class WHERE oid = 'undo_log'::regclass),
       CASE WHEN current_setting('is_superuser') = 'off' THEN current_user::text END,
       has_table_privilege(to_regclass('accede_checkpoint'), 'SELECT') IS TRUE,
       CASE WHEN to_regnamespace('accede_capture') IS NULL
              THEN 'the capture is not installed in this database; run `accede schema capture URL`'
            WHEN NOT EXISTS (
                SELECT FROM pg_catalog.pg_trigger WHERE tgrelid = 'undo_log'::regclass
                  AND tgname = 'accede_note_undone' AND tgenabled = 'A')
              THEN 'undo_log has lost its trigger accede_note_undone; run `accede schema create URL`' END";

/// An SQL condition that the transaction has written or locked rows. It also checks the locks on
/// foreign tables, because a write to those assigns no transaction id.
pub const HAS_WRITTEN: &str = "(pg_current_xact_id_if_assigned() IS NOT NULL OR EXISTS (
    SELECT FROM pg_catalog.pg_foreign_table f WHERE EXISTS (
      SELECT FROM pg_catalog.pg_locks l
      WHERE l.relation = f.ftrelid AND l.pid = pg_backend_pid() AND l.mode = 'RowExclusiveLock')))";

fn request(sql: impl Into<String>) -> Request {
    (sql.into(), Vec::new())
}

impl Proxied {
    /// Creates the proxy's branch handling for a database, with the agent's pool for that database.
    #[must_use]
    pub fn new(pool: AtPool, mode: Mode) -> Self {
        Self {
            waits: waits::Waits::new(pool.clone()),
            pool,
            mode,
            facts: OnceCell::new(),
            locked: locked::Locked::default(),
            tables: tables::Tables::default(),
            forecasts: forecast::Forecasts::default(),
            collisions: collisions::Collisions::default(),
            refused: pauses::Pauses::default(),
        }
    }

    /// Checks that the database is set up for this mode. After the first success, only AT queries
    /// the database again, because the capture can be dropped at any time.
    ///
    /// # Errors
    /// [`Error::Configuration`] or [`Error::PreparedOff`] if it is not.
    pub async fn check(&self) -> Result<(), Error> {
        if self.mode != Mode::At || !self.facts.initialized() {
            return self.facts().await.map(drop);
        }
        match timeout(CAPTURE_RECHECK_TIMEOUT, self.read_facts()).await {
            Ok(Ok((.., Some(missing)))) => Err(Error::Configuration(missing)),
            // An outage is left to the live check, which has a connection of its own.
            _ => Ok(()),
        }
    }

    async fn read_facts(&self) -> Result<FactsRow, Error> {
        let row = sqlx::raw_sql(FACTS).fetch_one(self.pool.phase_two()).await;
        row.and_then(|row| FactsRow::from_row(&row))
            .map_err(Error::database("checking the database"))
    }

    async fn facts(&self) -> Result<&Facts, Error> {
        let read = async || {
            let (schema, role, has_checkpoint, missing) = self.read_facts().await?;
            let pool = self.pool.phase_two();
            match (self.mode, missing) {
                (Mode::At, Some(missing)) => return Err(Error::Configuration(missing)),
                (Mode::At, None) => {}
                (Mode::Xa, _) => self.pool.xa_known().check(&self.pool).await?,
            }
            let checkpoints = (has_checkpoint && self.mode == Mode::At)
                .then(|| checkpoint::Checkpoints::start(pool.clone()));
            Ok(Facts {
                schema,
                role,
                checkpoints,
            })
        };
        self.facts.get_or_try_init(read).await
    }

    /// The statements that make an open local transaction join `to`, for example as a branch of a
    /// global transaction. They fail if it has already written in another scope. `from` is its
    /// current scope, or `None` if it has not run any work. The last statement returns the backend
    /// process id, the snapshot and the isolation level.
    #[must_use]
    pub fn join(&self, from: Option<Scope>, to: Scope) -> Vec<Request> {
        // A shortcut may need the snapshot before the proxy has received it.
        let join = "SELECT pg_catalog.pg_backend_pid(),
            pg_catalog.set_config('accede.snapshot', accede_capture.start(nullif($1, ''), $2, $3, true), true),
            pg_catalog.current_setting('transaction_isolation')";
        let values = vec![to.text(), self.lock_timeout(), from.is_some().to_string()];
        vec![(join.to_owned(), values)]
    }

    fn lock_timeout(&self) -> String {
        self.pool.lock_wait().as_millis().to_string()
    }

    /// Like [`join`](Self::join), for XA mode and for the server's other databases. Returns no
    /// snapshot.
    #[must_use]
    pub fn join_without_capture(&self, from: Option<Scope>, to: Scope) -> Vec<Request> {
        let (earlier, remedy) = match (from, to) {
            (Some(Scope::Local), Scope::Plain) => {
                ("a mark that has ended", "one `job` or `local` block")
            }
            _ => ("another XID, or none", "the global one"),
        };
        let refuse_written = format!(
            "DO $$ BEGIN IF {HAS_WRITTEN} THEN RAISE feature_not_supported USING
               MESSAGE = 'accede: this local transaction has written or locked rows under {earlier}',
               HINT = 'Begin and commit the local transaction inside {remedy}.';
             END IF; END $$"
        );
        // A role may set `accede.xid` to `required` to forbid writes outside global transactions.
        // An empty value lifts that, and NULL restores the role's setting.
        let join = "SELECT pg_backend_pid(),
            set_config('accede.xid', CASE WHEN $1 <> '' THEN '' END, true),
            CASE WHEN $1 = 'closed' THEN set_config('transaction_read_only', 'on', true) END,
            CASE WHEN current_setting('lock_timeout')::interval NOT BETWEEN '1 ms' AND ($2 || ' ms')::interval
              AND $1 <> 'local' THEN set_config('lock_timeout', $2, true) END,
            current_setting('transaction_isolation')";
        let switches =
            from.is_some_and(|from| from != to && (from, to) != (Scope::Plain, Scope::Local));
        let check = switches.then(|| request(refuse_written));
        let join = (join.to_owned(), vec![to.text(), self.lock_timeout()]);
        check.into_iter().chain([join]).collect()
    }

    /// Waits until a new branch will see what earlier global transactions have committed.
    pub async fn caught_up(&self) {
        if self.mode == Mode::Xa {
            self.pool.registrar().caught_up(self.pool.resource()).await;
        }
    }

    /// Runs `wait`, and tells the coordinator if the branch is blocked in the database meanwhile.
    pub async fn watch<T>(
        &self,
        xid: Xid,
        backend: Option<i64>,
        wait: impl Future<Output = T>,
    ) -> T {
        Watch::new(&self.pool, Some(xid), backend).over(wait).await
    }

    /// Whether a connection always keeps its database session, so that there is no transaction
    /// pooler in between.
    #[must_use]
    pub fn sessions_stay(&self) -> bool {
        self.pool.sessions_stay()
    }

    /// Wraps a client's open transaction, with the snapshot that its join returned. `canceled`
    /// interrupts a wait for the coordinator with its error.
    pub fn local<'a>(
        &'a self,
        scope: Scope,
        snapshot: Option<&str>,
        canceled: Canceled<'a>,
    ) -> Local<'a> {
        let ending = match self.mode {
            Mode::At => Ending::Recorded,
            Mode::Xa => Ending::Prepared,
        };
        let kind = Kind::of_client(match scope {
            Scope::Global(xid) => Some(xid),
            Scope::Plain | Scope::Local | Scope::Closed => None,
        });
        let mut branch = Branch::new(kind, &self.pool, ending).expect("neither kind is plain");
        branch.basis.snapshot = snapshot.and_then(Snapshot::parse);
        let first = branch
            .xid
            .and_then(|xid| self.pool.first_reads().first(xid));
        branch.basis.follows_reads = first.is_some() && first != branch.basis.snapshot;
        branch.basis.builds_on_reads = true;
        Local {
            proxied: self,
            scope,
            snapshot: snapshot.unwrap_or_default().to_owned(),
            branch,
            canceled,
            unconfirmed: answers::Keys::new(),
            unconfirmed_tables: BTreeSet::new(),
            lookups: Vec::new(),
            snapshot_for_doubts: None,
            open: tracker::Open::default(),
            changed_keys: answers::Keys::new(),
        }
    }

    /// A connection for reading the catalog. Behind a pooler, only a transaction keeps its session.
    async fn catalog(&self) -> Result<PooledConnection, Error> {
        self.pool.renew_metadata();
        let mut pooled = self.pool.acquire_connection().await?;
        if !self.sessions_stay() {
            let begun = begin_non_branch(&mut pooled, &self.pool, true, Default::default()).await;
            begun.map_err(Error::database("reading the catalog"))?;
        }
        Ok(pooled)
    }

    /// Gives back a connection that has all its responses. Most commits find their tables in the
    /// cache and send nothing on it, so it is reused without a ping.
    async fn release(&self, mut catalog: PooledConnection) -> Result<(), Error> {
        if !self.sessions_stay() {
            let ended = catalog.roll_back().await;
            ended.map_err(Error::database("reading the catalog"))?;
        }
        catalog.clean();
        Ok(())
    }
}

impl Local<'_> {
    /// Translates an error for the client. After a retryable error, records that the client will
    /// repeat its reads in the retry.
    #[must_use]
    pub fn failed(&self, error: Error) -> Error {
        let error = undone::explain(error, &self.branch.basis);
        if let Some(xid) = self.branch.xid.filter(|_| error.is_retryable()) {
            let reads = self.proxied.pool.first_reads();
            reads.note_retry(xid, &self.branch.basis);
        }
        error
    }
}

/// Runs a catalog read with a timeout. A migration that waits for a branch's locks can block the
/// pool's connections in turn.
async fn with_catalog_timeout<T>(
    time_limit: Duration,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let timed_out = |_| failed_while("reading the catalog", "it timed out".to_owned());
    timeout(time_limit, work).await.map_err(timed_out)?
}

/// Runs `wait` until the client cancels its statement. `wait` must not use the client's connection,
/// so that it is safe to drop.
async fn unless_canceled<T>(
    canceled: &mut Canceled<'_>,
    wait: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    tokio::select! {
        biased;
        result = wait => result,
        error = canceled => Err(error),
    }
}

/// Splits each row that the capture returned into its columns `kind` and `content`.
fn kinds(rows: &[Vec<String>]) -> Result<Vec<(&str, &str)>, Error> {
    let mut kinds = Vec::with_capacity(rows.len());
    for row in rows {
        let [kind, content] = &row[..] else {
            return Err(unknown_format());
        };
        kinds.push((&**kind, &**content));
    }
    Ok(kinds)
}
