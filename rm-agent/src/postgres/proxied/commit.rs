//! Ends a client's local transaction as a branch.

use std::time::{Duration, Instant};

use accede_link::context::TransactionContext;
use accede_proto::Xid;
use futures_util::{
    FutureExt as _,
    future::{self, BoxFuture},
};

use super::{
    Connection, Facts, HAS_WRITTEN, Local, Mode, Request, Rows, forecast::Forecast, kinds, request,
    roles, unless_canceled, with_catalog_timeout,
};
use crate::{
    at::statement::Wait,
    clock,
    context::Kind,
    engine::{
        dialect::{Joined, Written},
        phase_two::finish::BranchKey,
        reads::Snapshot,
        transaction::{lock_check::LockCheck, outcome::Outcome, turns::changed_keys},
        xa::name::of_branch,
    },
    error::{Error, sql_state},
    postgres::{
        Branch,
        branch::insert_undo_record,
        capture::{
            Capture, kept, notes,
            report::{Report, unknown_format},
        },
        commit::{CommitInquiry, ID},
        connection::XaSession,
        undone, xa,
    },
    registrar::{Refused, RowLocks},
};

/// The age of the transaction in milliseconds, from which its deadline is counted.
const AGE: &str = "floor(1000 * date_part('epoch', clock_timestamp() - transaction_timestamp()))";

/// The SQLSTATE that `accede_capture.collect` raises if it finds changed rows although the proxy
/// expected none.
const UNANNOUNCED: &str = "AC001";

pub(super) fn committing(error: sqlx::Error) -> Error {
    Error::database("committing the branch")(error)
}

/// The query for the rows of one of the capture's functions. The role and the transaction's age are the
/// last columns of each row, so that they need no query of their own.
pub(super) fn with_role_and_age(call: &str) -> String {
    format!(
        "SELECT kind, content, {}, {AGE} FROM accede_capture.{call}",
        roles::CURRENT
    )
}

/// A registration that may be under way. Dropping it withdraws it from the coordinator.
type Registering<'a> = BoxFuture<'a, Result<(Joined, Outcome), Refused>>;

impl<'a> Local<'a> {
    /// Ends the transaction. `has_changes` says whether the capture has told the proxy of a changed
    /// row.
    ///
    /// # Errors
    /// The caller must roll back. After [`Error::CommitUnknown`] it must close the connection.
    pub async fn commit(
        &mut self,
        connection: &mut impl Connection,
        has_changes: bool,
    ) -> Result<(), Error> {
        if let (Mode::Xa, Some(xid)) = (self.proxied.mode, self.branch.xid) {
            let prepared = self.prepare(connection, xid).await;
            let pool = &self.proxied.pool;
            prepared.map_err(|error| xa::explain(error, pool.resource()))?;
            pool.report_xa_branch(xid, std::mem::take(&mut self.open.hidden))
                .await;
            return Ok(());
        }
        if let Some(xid) = self.branch.xid
            && let Some(forecast) = connection
                .expected_images()
                .and_then(|images| self.forecast(images))
        {
            return self.commit_as_forecast(connection, xid, &forecast).await;
        }
        self.confirm_migration(connection).await?;
        let mut inspect = vec![self.collect(true)];
        if !has_changes {
            // A transaction without a reported change has usually only read, and commits in this
            // one round trip.
            let commit = [
                request("SAVEPOINT accede"),
                self.collect(false),
                request("COMMIT"),
            ];
            match self.ask_under_locks(connection, &commit).await {
                Err(error) if sql_state(&error).as_deref() == Some(UNANNOUNCED) => {
                    inspect.insert(0, request("ROLLBACK TO accede"));
                }
                ended => return ended.map(drop).map_err(committing),
            }
        }
        let (role, rows) = self.inspect(connection, &inspect).await?;
        let Some(xid) = self.branch.xid else {
            return self.commit_ordinary(connection, &rows).await;
        };
        let written = self.written(connection, &role, &rows).await?;
        self.record(connection, xid, &role, written, None).await
    }

    /// Registers the predicted locks while the changes are collected, and commits.
    async fn commit_as_forecast(
        &mut self,
        connection: &mut impl Connection,
        xid: Xid,
        forecast: &Forecast,
    ) -> Result<(), Error> {
        let (pool, locks) = (&self.proxied.pool, forecast.locks.clone());
        let branch = Branch::new(
            Kind::Branch(TransactionContext::new(xid)),
            pool,
            self.branch.ending,
        );
        let branch = branch.expect("a branch with an XID is not plain");
        let mut early = async move { branch.register(pool, xid, locks, Vec::new()).await }.boxed();
        let register = async {
            early = future::ready((&mut early).await).boxed();
            future::pending().await
        };
        let (role, rows) = tokio::select! {
            biased;
            inspected = self.inspect(connection, std::slice::from_ref(&forecast.collect)) => inspected?,
            never = register => never,
        };
        let written = self.written(connection, &role, &rows).await?;
        let is_right = written.record.is_some()
            && written.locks == forecast.locks
            && self.unconfirmed.is_empty();
        if !is_right {
            self.proxied.forecasts.note_wrong(forecast);
        }
        self.record(connection, xid, &role, written, is_right.then_some(early))
            .await
    }

    /// Also takes the snapshot up to which the transaction's locking reads have held their rows, unless the
    /// transaction has failed.
    async fn ask_under_locks(
        &mut self,
        connection: &mut impl Connection,
        requests: &[Request],
    ) -> Result<Rows, sqlx::Error> {
        let is_wanted = self.branch.xid.is_some() && self.open.has_locked_reads();
        if !is_wanted || requests[0].0.starts_with("ROLLBACK") {
            return connection.ask(requests).await;
        }
        let requests = [&[request(undone::SNAPSHOT)], requests].concat();
        let mut rows = connection.ask(&requests).await?.into_iter();
        self.open.before_commit = rows.next().and_then(|row| Snapshot::parse(&row.concat()));
        Ok(rows.collect())
    }

    /// Collects the changes. Returns the client's role, and the capture's rows.
    async fn inspect(
        &mut self,
        connection: &mut impl Connection,
        requests: &[Request],
    ) -> Result<(String, Rows), Error> {
        let mut rows = self
            .ask_under_locks(connection, requests)
            .await
            .map_err(committing)?;
        let mut last_column = || rows.iter_mut().filter_map(Vec::pop).last();
        let (age, role) = (last_column(), last_column());
        self.branch.begun = age.as_deref().map(began).transpose()?;
        Ok((role.unwrap_or_else(|| roles::NONE.to_owned()), rows))
    }

    /// Makes the global transaction roll back.
    pub async fn doom(&mut self, detail: String) {
        if let Some(xid) = self.branch.xid {
            Branch::doom(&self.proxied.pool, self.branch.ending, xid, detail).await;
        }
    }

    fn facts(&self) -> impl Future<Output = Result<&'a Facts, Error>> + use<'a> {
        with_catalog_timeout(self.branch.lock_wait(), self.proxied.facts())
    }

    fn collect(&self, has_changes: bool) -> Request {
        let sql = with_role_and_age("collect($1, $2, true)");
        (sql, vec![self.scope.text(), has_changes.to_string()])
    }

    /// Reads the capture's rows, and refuses what cannot be undone.
    async fn written(
        &mut self,
        connection: &mut impl Connection,
        role: &str,
        rows: &Rows,
    ) -> Result<Written, Error> {
        let report = Report::read(&self.proxied.pool, &kinds(rows)?, false).await?;
        let written = self.describe(connection, role, &report).await?;
        self.note_reported_skips(&report, &written.locks.exclusive)
            .await?;
        self.branch.own.keeps_snapshot = report.has_old_snapshot;
        self.proxied.forecasts.learn(&report);
        Ok(written.with_messages(self.branch.publishes))
    }

    /// Registers an AT branch if there is something to undo, and commits. `early` is a registration
    /// with the same locks.
    async fn record(
        &mut self,
        connection: &mut impl Connection,
        xid: Xid,
        role: &str,
        Written { locks, record }: Written,
        early: Option<Registering<'a>>,
    ) -> Result<(), Error> {
        let pool = &self.proxied.pool;
        self.confirm().await?;
        self.branch
            .check_undone(pool, &locks, record.is_some())
            .await?;
        let Some(record) = record else {
            // The rows have no net change, but the client has seen them, so no transaction may
            // still undo them.
            let (branch, wait) = (&self.branch, Wait::Block);
            unless_canceled(
                &mut self.canceled,
                LockCheck { pool, branch, wait }.all(locks),
            )
            .await?;
            let commit = ["SELECT accede_capture.release()", "COMMIT"].map(request);
            return connection.ask(&commit).await.map(drop).map_err(committing);
        };
        let schema = &self.facts().await?.schema;
        let keys = undone::array(self.branch.own.row_keys.drain(..));
        // Cancelling is safe: dropping a branch's registration withdraws it from the coordinator.
        let register = async {
            Ok(match early {
                Some(early) => early.await?,
                None => self.branch.register(pool, xid, locks, Vec::new()).await?,
            })
        };
        let (joined, mut outcome) = unless_canceled(&mut self.canceled, register).await?;
        let left = self.branch.left(joined.sent, joined.registered.give_up);
        let insert = insert_undo_record(&format!("{schema}.undo_log"));
        let values = vec![
            xid.as_u64().to_string(),
            joined.registered.branch.to_string(),
            format!("\\x{}", hex::encode(&record)),
            format!("{} ms", left.as_millis()),
            keys,
        ];
        let insert = (format!("{insert}, accede_capture.release()"), values);
        let mut commit = roles::as_login(insert, role, schema);
        commit.push(request("COMMIT"));
        // The insert stays outside the savepoint, so that its row has the transaction's own id.
        let check = self.branch.own.check.iter().flat_map(|check| {
            let sql = format!(
                "SELECT WHERE {schema}.{}($1, $2, $3)::text IS NULL",
                undone::CHECK
            );
            let check = roles::as_login((sql, undone::arguments(check).into()), role, schema);
            [
                vec![request("SAVEPOINT accede")],
                check,
                vec![request("RELEASE accede")],
            ]
            .concat()
        });
        let requests = Vec::from_iter(check.chain(commit.clone()));
        outcome.sent = true;
        let mut answer = connection.ask(&requests).await;
        if let Err(error) = &answer
            && self.branch.is_cleared(pool, error).await
        {
            let recover = ["ROLLBACK TO accede", "RELEASE accede"].map(request);
            answer = connection.ask(&[&recover[..], &commit].concat()).await;
        }
        conclude(connection, xid, answer, outcome).await?;
        self.branch.turns.keep(pool, xid);
        if self.branch.publishes {
            pool.written().notify_one();
        }
        Ok(())
    }

    /// Turns the captured images into row locks and an undo record.
    async fn describe(
        &mut self,
        connection: &mut impl Connection,
        role: &str,
        report: &Report<'_>,
    ) -> Result<Written, Error> {
        if report.images.is_empty() {
            return Written::new(RowLocks::default(), None);
        }
        self.proxied.use_locked(report)?;
        let (proxied, branch) = (self.proxied, &mut self.branch);
        let (planner, time_limit) = (proxied.pool.planner(), branch.lock_wait());
        let describe = async {
            let mut catalog = proxied.catalog().await?;
            branch.own.capture = Some(Capture::default());
            notes::record(planner, catalog.get(), report, branch).await?;
            let probes = kept::probes(planner, catalog.get(), report, &branch.changes).await?;
            proxied.release(catalog).await?;
            (branch.changes.tables().iter()).for_each(|table| proxied.tables.learn(table));
            if self.open.has_locked_reads() {
                self.changed_keys = changed_keys(&branch.changes);
            }
            Ok((branch.written(planner).await?, probes))
        };
        let (written, probes) = with_catalog_timeout(time_limit, describe).await?;
        for (probe, refusal) in probes {
            let probe = roles::as_login(request(probe), role, &self.facts().await?.schema);
            if !connection.ask(&probe).await.map_err(committing)?.is_empty() {
                return Err(refusal);
            }
        }
        Ok(written)
    }

    /// Registers an XA branch if it has written, and prepares it.
    async fn prepare(&mut self, connection: &mut impl Connection, xid: Xid) -> Result<(), Error> {
        let facts = self.facts().await?;
        let agent = facts.role.clone().unwrap_or_default();
        let inspect = format!(
            "SELECT {AGE}, {HAS_WRITTEN}, current_user, {}, nullif(current_setting('accede.xid', true), 'required')",
            roles::preparer()
        );
        let can_switch = self.proxied.sessions_stay().to_string();
        let values = vec![facts.schema.clone(), agent.clone(), can_switch];
        let state = connection
            .ask(&[(inspect, values)])
            .await
            .map_err(committing)?
            .concat();
        let [age, has_written, role, preparer, other_xid] = &state[..] else {
            return Err(unknown_format());
        };
        if !other_xid.is_empty() {
            return Err(Error::Statement {
                part: "accede.xid was changed in a way that the proxy does not follow".to_owned(),
                advice: "send SET accede.xid as a statement of its own".to_owned(),
            });
        }
        if has_written == "f" {
            return connection
                .ask(&[request("COMMIT")])
                .await
                .map(drop)
                .map_err(committing);
        }
        if preparer.is_empty() {
            return Err(Error::Configuration(format!(
                "the proxy connects as {agent}, so it could not finish a transaction that {role} has \
                 prepared; in XA mode, use the service's role in the proxy's URL"
            )));
        }
        self.branch.begun = Some(began(age)?);
        let (proxied, branch) = (self.proxied, &self.branch);
        let register = async {
            let (pool, known) = (&proxied.pool, proxied.pool.xa_known());
            let (joined, outcome) = branch
                .register(pool, xid, RowLocks::default(), Vec::new())
                .await?;
            let (fence, prefix) = (known.fence(pool).await?, known.prefix(pool).await?);
            let key = BranchKey {
                xid,
                branch: joined.registered.branch,
            };
            let left = branch.left(joined.sent, joined.registered.give_up);
            let fence = xa::write_fence(fence, key, pool.resource(), XaSession::Unknown, left);
            let mut requests = roles::switch(role, preparer);
            requests.extend([
                request(format!("{fence} RETURNING {ID}")),
                request(format!("PREPARE TRANSACTION '{}'", of_branch(prefix, key))),
            ]);
            Ok((requests, outcome))
        };
        let (requests, mut outcome) = unless_canceled(&mut self.canceled, register).await?;
        outcome.sent = true;
        let answer = connection.ask(&requests).await;
        conclude(connection, xid, answer, outcome).await
    }
}

/// Reports the outcome of the statements that end phase one to the coordinator. Their first row must have
/// the transaction's id.
async fn conclude(
    connection: &mut impl Connection,
    xid: Xid,
    answer: Result<Rows, sqlx::Error>,
    outcome: Outcome,
) -> Result<(), Error> {
    let Err(error) = answer else {
        return outcome.report(Ok(()));
    };
    let returned = connection.rows_before_error().concat();
    let mut inquiry = CommitInquiry::new(xid, error, returned.first().map(String::as_str));
    while let Some(question) = inquiry.question() {
        let status = connection.ask(&[request(question)]).await;
        let status = status.map(|rows| rows.concat().concat());
        inquiry.answer(status.as_deref());
    }
    outcome.report(inquiry.conclude())
}

/// The latest time at which the transaction can have begun, computed from its [`AGE`].
fn began(age: &str) -> Result<Instant, Error> {
    let age: i64 = age.parse().map_err(|_| unknown_format())?;
    // The server's clock may have been set back.
    let age = Duration::from_millis(age.try_into().unwrap_or(0));
    let now = clock::now();
    Ok(now.checked_sub(age).unwrap_or(now))
}
