//! Commits a branch whose local transaction runs on a client's connection through `accede proxy`.
//!
//! The steps and their order are those of the library's own branches. The catalog is read on the
//! pool's connections, so the client's session sees only a few short statements.

use std::time::{Duration, Instant};

use accede_link::context::TransactionContext;
use accede_proto::Xid;
use sqlx::Row as _;
use tokio::{sync::OnceCell, time::timeout};

use super::{
    AtPool, Branch,
    begin::begin_plainly,
    branch::{insert_undo_record, not_committed},
    capture::{Capture, images, notes},
    connection::XaSession,
    xa,
};
use crate::{
    at::statement::Wait,
    clock,
    context::Kind,
    error::{Error, failed_while, sql_state},
    registrar::RowLocks,
    store::{
        dialect::Written,
        phase_two::finish::BranchKey,
        tables::own_tables::hex,
        transaction::{lock_check::LockCheck, outcome::Outcome, watch::Watch},
        xa::{Ending, name::of_branch},
    },
};

/// A statement, and its parameters in text format.
pub type Request = (String, Vec<String>);

/// A client's connection with an open transaction.
pub trait Connection: Send {
    /// Runs statements in one round trip, and returns all their rows in text format. The first error
    /// skips the others. One that ends the connection must not be returned as a database error.
    fn ask(
        &mut self,
        requests: &[Request],
    ) -> impl Future<Output = Result<Vec<Vec<String>>, sqlx::Error>> + Send;
}

/// How branches end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// They commit with an undo record of what the capture has seen.
    At,
    /// They are prepared.
    Xa,
}

/// The branches of one database's proxy.
#[derive(Debug)]
pub struct Proxied {
    pool: AtPool,
    mode: Mode,
    facts: OnceCell<Facts>,
}

/// What the agent's own session knows.
#[derive(Debug)]
struct Facts {
    /// With its schema, because a client has its own search path.
    undo_log: String,
    /// The only role whose prepared transactions the agent can finish; `None` for a superuser.
    role: Option<String>,
}

const FACTS: &str = "
SELECT (SELECT format('%s.undo_log', relnamespace::regnamespace) FROM pg_catalog.pg_class
        WHERE oid = 'undo_log'::regclass),
       CASE WHEN current_setting('is_superuser') = 'off' THEN current_user::text END,
       EXISTS (SELECT FROM pg_catalog.pg_proc WHERE proname = 'join'
               AND pronamespace = to_regnamespace('accede_capture'))";

/// The age of the transaction in milliseconds, from which its deadline is counted.
const AGE: &str = "floor(1000 * date_part('epoch', clock_timestamp() - transaction_timestamp()))";

/// A write to a foreign table needs no transaction id.
const HAS_WRITTEN: &str = "(pg_current_xact_id_if_assigned() IS NOT NULL OR EXISTS (
    SELECT FROM pg_catalog.pg_foreign_table f WHERE EXISTS (
      SELECT FROM pg_catalog.pg_locks l
      WHERE l.relation = f.ftrelid AND l.pid = pg_backend_pid() AND l.mode = 'RowExclusiveLock')))";

/// What `accede_capture.collect` raises for a change that the proxy has not seen coming.
const UNANNOUNCED: &str = "AC001";

fn request(sql: impl Into<String>) -> Request {
    (sql.into(), Vec::new())
}

impl Proxied {
    /// Uses the agent's pool for the same database.
    #[must_use]
    pub fn new(pool: AtPool, mode: Mode) -> Self {
        Self {
            pool,
            mode,
            facts: OnceCell::new(),
        }
    }

    /// Checks that the database is set up for this mode. Only the first success asks it.
    ///
    /// # Errors
    /// [`Error::Configuration`] or [`Error::PreparedOff`] if it is not.
    pub async fn check(&self) -> Result<(), Error> {
        self.facts().await.map(drop)
    }

    async fn facts(&self) -> Result<&Facts, Error> {
        let read = async || {
            let row = sqlx::raw_sql(FACTS).fetch_one(self.pool.phase_two()).await;
            let columns =
                row.and_then(|row| Ok((row.try_get(0)?, row.try_get(1)?, row.try_get(2)?)));
            let (undo_log, role, has_capture): (_, _, bool) =
                columns.map_err(Error::database("checking the database"))?;
            match self.mode {
                Mode::At if !has_capture => Err(Error::Configuration(
                    "the capture is not installed in this database; run `accede schema capture URL`"
                        .to_owned(),
                )),
                Mode::At => Ok(()),
                Mode::Xa => self.pool.xa_known().check(&self.pool).await,
            }?;
            Ok(Facts { undo_log, role })
        };
        self.facts.get_or_try_init(read).await
    }

    /// The statements that move an open transaction from one global transaction to another, unless it
    /// has written. The last one returns the id of the server's process.
    #[must_use]
    pub fn join(&self, from: Option<Xid>, to: Option<Xid>) -> Vec<Request> {
        let lock_timeout = self.pool.lock_wait().as_millis().to_string();
        let xid = to.map(|xid| xid.to_string()).unwrap_or_default();
        if self.mode == Mode::At {
            let join = "SELECT accede_capture.join(nullif($1, ''), $2)";
            return vec![(join.to_owned(), vec![xid, lock_timeout])];
        }
        let refuse_written = format!(
            "DO $$ BEGIN IF {HAS_WRITTEN} THEN RAISE feature_not_supported USING
               MESSAGE = 'accede: this local transaction has written in another global transaction',
               HINT = 'Begin and commit the local transaction inside the global one.';
             END IF; END $$"
        );
        // An empty accede.xid lifts `required`, and NULL restores it.
        let join = "SELECT pg_backend_pid(),
            set_config('accede.xid', CASE WHEN $1 <> '' THEN '' END, true),
            CASE WHEN current_setting('lock_timeout')::interval NOT BETWEEN '1 ms' AND ($2 || ' ms')::interval
            THEN set_config('lock_timeout', $2, true) END";
        let switches = from.is_some() && from != to;
        let check = switches.then(|| request(refuse_written));
        let join = (join.to_owned(), vec![xid, lock_timeout]);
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

    /// Ends the open transaction as a branch of `xid`. `has_changes` says whether the capture has
    /// announced one. `canceled` ends a wait for the coordinator with its error.
    ///
    /// # Errors
    /// The caller must roll back. After [`Error::CommitUnknown`] it must close the connection.
    pub async fn commit(
        &self,
        connection: &mut impl Connection,
        (xid, has_changes): (Xid, bool),
        canceled: impl Future<Output = Error> + Send,
    ) -> Result<(), Error> {
        let ending = match self.mode {
            Mode::At => Ending::Recorded,
            Mode::Xa => Ending::Prepared,
        };
        let branch = Branch::new(
            Kind::Branch(TransactionContext::new(xid)),
            &self.pool,
            ending,
        );
        let mut branch = branch.expect("it has an XID");
        if self.mode == Mode::At && !has_changes {
            return commit_unchanged(connection, xid).await;
        }
        let look = match self.mode {
            Mode::At => vec![request(format!("SELECT {AGE}")), collect(xid, has_changes)],
            Mode::Xa => vec![request(format!(
                "SELECT {AGE}, {HAS_WRITTEN}, current_user"
            ))],
        };
        let rows = connection.ask(&look).await.map_err(committing)?;
        let (first, taken) = rows.split_first().ok_or_else(unexpected_answer)?;
        branch.begun = Some(began(first)?);
        let register = async {
            match self.mode {
                Mode::At => self.record(xid, &mut branch, taken).await,
                Mode::Xa => self.prepare(xid, &branch, first).await,
            }
        };
        // Dropping a registration withdraws it.
        let (requests, outcome) = tokio::select! {
            biased;
            registered = register => registered?,
            error = canceled => return Err(error),
        };
        let Some(mut outcome) = outcome else {
            return connection
                .ask(&requests)
                .await
                .map(drop)
                .map_err(committing);
        };
        outcome.sent = true;
        let ended = connection.ask(&requests).await.map(drop);
        let reported = outcome.report(ended.map_err(|error| not_committed(xid, error)));
        match self.mode {
            Mode::At => reported,
            Mode::Xa => reported.map_err(|error| xa::explain(error, self.pool.resource())),
        }
    }

    /// Registers an AT branch if there is something to undo. Returns the statements that commit it.
    async fn record(
        &self,
        xid: Xid,
        branch: &mut Branch,
        taken: &[Vec<String>],
    ) -> Result<(Vec<Request>, Option<Outcome>), Error> {
        let chunks = taken.iter().map(|row| match &row[..] {
            [kind, content] => images(kind, content),
            _ => Err(unexpected_answer()),
        });
        let chunks = chunks.collect::<Result<Vec<_>, _>>()?;
        if chunks.is_empty() {
            return Ok((vec![request("COMMIT")], None));
        }
        // A migration that waits for this branch's locks can block the pool's connection in turn.
        let described = timeout(branch.remaining(), self.describe(branch, &chunks)).await;
        let timed_out = |_| failed_while("reading the catalog", "it timed out".to_owned());
        let (Written { locks, record }, facts) = described.map_err(timed_out)??;
        let Some(record) = record else {
            // The rows are as before, but the client has seen them, so no one may undo them.
            let (pool, wait) = (&self.pool, Wait::Block);
            LockCheck { pool, branch, wait }.all(locks).await?;
            return Ok((
                ["SELECT accede_capture.release()", "COMMIT"]
                    .map(request)
                    .into(),
                None,
            ));
        };
        let (joined, outcome) = branch.register(&self.pool, xid, locks, record).await?;
        let left = branch.left(joined.sent, joined.registered.give_up);
        let insert = insert_undo_record(&facts.undo_log) + " RETURNING accede_capture.release()";
        let values = vec![
            xid.as_u64().to_string(),
            joined.registered.branch.to_string(),
            format!("\\x{}", hex(&joined.record)),
            format!("{} ms", left.as_millis()),
        ];
        Ok((vec![(insert, values), request("COMMIT")], Some(outcome)))
    }

    /// Turns the captured images into row locks and an undo record.
    async fn describe(
        &self,
        branch: &mut Branch,
        chunks: &[&str],
    ) -> Result<(Written, &Facts), Error> {
        let facts = self.facts().await?;
        let failed = || Error::database("reading the catalog");
        let mut held = self.pool.lend().await?;
        let is_pooled = !self.pool.sessions_stay();
        if is_pooled {
            begin_plainly(&mut held, &self.pool, true, Default::default())
                .await
                .map_err(failed())?;
        }
        branch.own.capture = Some(Capture::default());
        notes::record(self.pool.planner(), held.get(), chunks, branch).await?;
        if is_pooled {
            held.roll_back().await.map_err(failed())?;
        }
        drop(held);
        Ok((branch.written(self.pool.planner()).await?, facts))
    }

    /// Registers an XA branch if it has written. Returns the statements that prepare it.
    async fn prepare(
        &self,
        xid: Xid,
        branch: &Branch,
        state: &[String],
    ) -> Result<(Vec<Request>, Option<Outcome>), Error> {
        let [_, has_written, role] = state else {
            return Err(unexpected_answer());
        };
        if has_written == "f" {
            return Ok((vec![request("COMMIT")], None));
        }
        if let Some(own) = self.facts().await?.role.as_ref().filter(|own| *own != role) {
            return Err(Error::Configuration(format!(
                "the proxy connects as {own}, so it could not finish a transaction that {role} has \
                 prepared; in XA mode, use the service's role in the proxy's URL"
            )));
        }
        let (pool, known) = (&self.pool, self.pool.xa_known());
        let registered = branch.register(pool, xid, RowLocks::default(), Vec::new());
        let (joined, outcome) = registered.await?;
        let (fence, prefix) = (known.fence(pool).await?, known.prefix(pool).await?);
        let key = BranchKey {
            xid,
            branch: joined.registered.branch,
        };
        let left = branch.left(joined.sent, joined.registered.give_up);
        let requests = [
            xa::write_fence(fence, key, pool.resource(), XaSession::Unknown, left),
            format!("PREPARE TRANSACTION '{}'", of_branch(prefix, key)),
        ];
        Ok((requests.map(request).into(), Some(outcome)))
    }
}

fn collect(xid: Xid, has_changes: bool) -> Request {
    let sql = "SELECT kind, content FROM accede_capture.collect($1, $2)";
    (
        sql.to_owned(),
        vec![xid.to_string(), has_changes.to_string()],
    )
}

/// Commits in one round trip. The database refuses if something was written after all.
async fn commit_unchanged(connection: &mut impl Connection, xid: Xid) -> Result<(), Error> {
    let Err(error) = connection
        .ask(&[collect(xid, false), request("COMMIT")])
        .await
    else {
        return Ok(());
    };
    let is_unannounced = sql_state(&error).as_deref() == Some(UNANNOUNCED);
    let Some(found) = error.as_database_error().filter(|_| is_unannounced) else {
        return Err(committing(error));
    };
    images(found.message(), found.table().unwrap_or_default())?;
    Err(Error::Statement {
        part: "the only captured change came from a deferred trigger of a table that is kept"
            .to_owned(),
        advice: "run SET CONSTRAINTS ALL IMMEDIATE before the commit".to_owned(),
    })
}

/// When the transaction began at the latest, from a row that starts with its [`AGE`].
fn began(row: &[String]) -> Result<Instant, Error> {
    let age = row.first().and_then(|age| age.parse::<i64>().ok());
    // The server's clock may have been set back.
    let age = Duration::from_millis(age.ok_or_else(unexpected_answer)?.try_into().unwrap_or(0));
    let now = clock::now();
    Ok(now.checked_sub(age).unwrap_or(now))
}

fn committing(error: sqlx::Error) -> Error {
    Error::database("committing the branch")(error)
}

fn unexpected_answer() -> Error {
    Error::Configuration(
        "the database gave an unexpected answer at the commit; run `accede schema capture URL` again"
            .to_owned(),
    )
}
