//! Runs branches on a session that a client of `accede proxy` has opened.
//!
//! sqlx reaches that session through a private socket, behind which the proxy passes packets on. So
//! plans, row images, lock waits and commits are those of any other branch.

mod extent;
mod ordinary;
mod outbox;
mod parameter;
mod planning;
mod reads;
mod searches;
mod settings;
mod turns;

use std::{path::Path, sync::Arc};

use accede_proto::Xid;
use futures_util::TryStreamExt as _;
use sqlx::{
    ConnectOptions as _, Connection as _,
    mysql::{MySqlConnectOptions, MySqlPoolOptions, MySqlSslMode},
};

pub(super) use self::{
    extent::Extent,
    planning::{plan, with_catalog},
};
pub use self::{
    extent::ROLLBACK, parameter::Parameter, planning::forget_tables, reads::count_undos,
    searches::written_by_functions,
};
pub use super::ordinary::statement::Ordinary;
use super::{
    AtConnection, AtPool, Statement, Step, connection::PooledConnection, plan::Plan, session,
};
use crate::{
    at::{mysql::quote, savepoint::SavepointCommand},
    context::Kind,
    engine::{
        reads::Basis,
        searches::Reader,
        tables::messages::published::Published,
        transaction::{
            answer::{Answer, AnswerNotes},
            branch::Branch,
            retry::Retry,
            state::State,
            turns::LocalTurns,
        },
        xa::Ending,
    },
    error::Error,
};

/// How many of the agent's statements stay prepared in one session. The server's
/// `max_prepared_stmt_count` is shared by all sessions.
const PREPARED_STATEMENTS: usize = 32;

/// A statement of the client, and the state of its session.
#[derive(Clone, Copy, Debug)]
pub struct Work<'a> {
    /// The global transaction. Without one, the statement only waits for undecided rows.
    pub xid: Option<Xid>,
    /// One statement, in normal form.
    pub sql: &'a str,
    /// `None` if the client sent the statement as text.
    pub parameters: Option<&'a [Parameter]>,
    /// The session has an open transaction.
    pub is_in_transaction: bool,
    /// The session's `autocommit` is on.
    pub autocommits: bool,
}

/// A client's session, lent to the agent.
///
/// The proxy may use the session itself between calls. If it drops the future of a call, it must
/// drop the loan too, and send [`ROLLBACK`].
#[derive(Debug)]
pub struct Loan {
    pool: AtPool,
    /// Empty while `branch` has the connection.
    pooled: PooledConnection,
    branch: Option<AtConnection>,
    reads: reads::EarlyReads,
    /// The turns of the client's transaction, if that belongs to no global one.
    turns: LocalTurns,
    /// What the client's transaction has searched, if no other basis has that.
    ordinary_basis: Basis,
    /// The messages of the client's transaction, if that belongs to no global one.
    published: Published,
    reader: Reader,
    relaying: Option<searches::Relaying>,
    /// Whether the transaction is at REPEATABLE READ, if it has a level of its own.
    repeats_reads_once: Option<bool>,
    notes: Arc<AnswerNotes>,
    /// The settings under which the agent's statements were prepared.
    settings: settings::Settings,
}

impl Drop for Loan {
    /// Closes the connection. sqlx would otherwise test it, and warn that the proxy does not answer.
    fn drop(&mut self) {
        self.take_back();
        self.pooled.mark_dirty();
    }
}

impl Loan {
    /// Connects to the proxy's private socket. `counts_found_rows` is the client's capability.
    ///
    /// # Errors
    /// If the proxy does not answer the login.
    pub async fn connect(
        pool: AtPool,
        socket: &Path,
        counts_found_rows: bool,
    ) -> Result<Self, sqlx::Error> {
        // The settings are the client's, so sqlx must change none.
        let options = MySqlConnectOptions::new()
            .socket(socket)
            .ssl_mode(MySqlSslMode::Disabled)
            .statement_cache_capacity(PREPARED_STATEMENTS)
            .pipes_as_concat(false)
            .no_engine_substitution(false)
            .timezone(None)
            .set_names(false)
            .disable_statement_logging();
        let private = MySqlPoolOptions::new()
            .max_connections(1)
            .idle_timeout(None)
            .max_lifetime(None)
            .connect_lazy_with(options);
        let mut pooled = PooledConnection::new(private.acquire().await?);
        pooled.session().lent = Some(Extent::WHOLE);
        Ok(Self {
            pool,
            pooled,
            branch: None,
            reads: reads::EarlyReads::default(),
            turns: LocalTurns::default(),
            ordinary_basis: Basis::default(),
            published: Published::default(),
            reader: Reader::default(),
            relaying: None,
            repeats_reads_once: None,
            notes: Arc::new(AnswerNotes::new(counts_found_rows)),
            settings: settings::Settings::default(),
        })
    }

    /// Makes a global transaction roll back. This takes no loan, because the session may be gone.
    pub async fn doom(pool: &AtPool, xid: Xid, detail: String) {
        Branch::doom(pool, Ending::Recorded, xid, detail).await;
    }

    /// Whether the session is lent to this pool.
    #[must_use]
    pub fn serves(&self, pool: &AtPool) -> bool {
        Arc::ptr_eq(self.pool.planner(), pool.planner())
    }

    /// The database on which the agent runs global transactions.
    #[must_use]
    pub fn database(&self) -> &str {
        self.pool.database()
    }

    /// Says which responses the proxy must keep.
    #[must_use]
    pub fn notes(&self) -> Arc<AnswerNotes> {
        Arc::clone(&self.notes)
    }

    /// Whether the client's open transaction is a branch.
    #[must_use]
    pub fn has_branch(&self) -> bool {
        self.branch.is_some()
    }

    /// Whether the branch has anything to register.
    #[must_use]
    pub fn has_written(&self) -> bool {
        let branch = self.branch.as_ref().and_then(|open| open.branch.as_ref());
        branch.is_some_and(|branch| branch.publishes || !branch.changes.is_empty())
    }

    /// Why the branch can only roll back, completely or to a savepoint.
    #[must_use]
    pub fn failure(&self) -> Option<Error> {
        match &self.branch.as_ref()?.state {
            State::Broken(reason) => Some(Error::Broken {
                reason: reason.clone(),
            }),
            State::Idle | State::Open | State::Busy => None,
        }
    }

    /// Checks that the session's statements can be analyzed, and returns whether it has
    /// `ANSI_QUOTES`. Call it again after any statement that may have changed a setting.
    ///
    /// # Errors
    /// [`Error::Configuration`] names the setting to change.
    pub async fn check_settings(&mut self) -> Result<bool, sqlx::Error> {
        self.distrust_settings();
        let pooled = match &mut self.branch {
            Some(open) => &mut open.pooled,
            None => &mut self.pooled,
        };
        let settings = settings::check(pooled.get(), self.pool.database()).await?;
        if settings.sql_mode != self.settings.sql_mode {
            pooled.get().clear_cached_statements().await?;
        }
        self.settings = settings;
        Ok(self.settings.sql_mode.contains("ANSI_QUOTES"))
    }

    /// Precedes a statement that the agent has not planned. A function or a trigger may change a setting
    /// that row images depend on.
    pub fn distrust_settings(&mut self) {
        let open = self.branch.as_mut().map(|open| &mut open.pooled);
        open.unwrap_or(&mut self.pooled).session().checked = None;
    }

    /// Whether a statement neither writes nor locks, so that the proxy can relay it.
    ///
    /// # Errors
    /// If the statement cannot run in a branch at all.
    pub async fn only_reads(&mut self, work: Work<'_>) -> Result<bool, sqlx::Error> {
        let plan = plan(&self.pool, work.sql, work.parameters.is_some()).await?;
        Ok(matches!(*plan, Plan::Read))
    }

    /// The quoted names of the tables whose rows a statement writes or locks.
    ///
    /// # Errors
    /// If the statement cannot run in a branch.
    pub async fn tables(&self, work: Work<'_>) -> Result<Vec<String>, sqlx::Error> {
        Ok(
            match &*plan(&self.pool, work.sql, work.parameters.is_some()).await? {
                Plan::Read => Vec::new(),
                Plan::Locking(read) => read.tables.iter().map(|table| quote(&table.name)).collect(),
                Plan::Write(write) | Plan::WriteReferenced(write, _) => {
                    let view = write.view().map(|view| &*view.name);
                    write.assumed().names().chain(view).map(quote).collect()
                }
            },
        )
    }

    /// Runs a write, a locking read or a savepoint command. Outside a transaction, it is committed
    /// too, and retried after a transient refusal.
    ///
    /// # Errors
    /// The server's or the agent's. After a retryable one, the caller must roll back.
    pub async fn run(&mut self, work: Work<'_>) -> Result<Answer, sqlx::Error> {
        self.settings.admit(work.sql)?;
        let arguments = work.parameters.map(parameter::arguments).transpose()?;
        let statement = Statement::lent(work.sql, arguments, self.notes());
        if let Some(command) = self.earlier_savepoint(work.sql) {
            return self.run_on_earlier_savepoint(&command).await;
        }
        if work.parameters.is_none() && self.pool.guards_searches() {
            let plan = self.search_plan(work).await;
            Box::pin(self.check_privileges(work, &plan)).await?;
        }
        let is_lone = work.autocommits && !work.is_in_transaction && self.branch.is_none();
        if !work.is_in_transaction {
            self.forget_reads();
        }
        let extent = Extent {
            starts: is_lone,
            ends: is_lone || work.xid.is_some(),
        };
        if work.xid.is_some() && !is_lone {
            return self.run_in_branch(work.xid, extent, statement).await;
        }
        let mut retry = Retry::new(self.pool.lock_wait());
        loop {
            let ran = self.run_in_branch(work.xid, extent, statement.clone());
            let committed = match ran.await {
                Ok(answer) => self.commit().await.map(|()| answer),
                Err(error) => self.roll_back_after(error).await,
            };
            match committed {
                Err(error) if is_lone && retry.may_retry(&error) && self.is_usable() => {
                    retry.pause(Some(&error)).await;
                }
                result => return result,
            }
        }
    }

    /// Recognizes a command on a savepoint that the client has set before the branch began.
    fn earlier_savepoint(&self, sql: &str) -> Option<SavepointCommand> {
        let open = self.branch.as_ref()?;
        SavepointCommand::read_mysql(sql).filter(|command| match command {
            SavepointCommand::Set(_) => false,
            SavepointCommand::RollBackTo(name) | SavepointCommand::Release(name) => {
                !open.savepoints.has(name)
            }
        })
    }

    /// Such a command also removes the savepoint by which the commit recognizes its transaction.
    async fn run_on_earlier_savepoint(
        &mut self,
        command: &SavepointCommand,
    ) -> Result<Answer, sqlx::Error> {
        let rolls_back = matches!(command, SavepointCommand::RollBackTo(_));
        if let Some(error) = self.failure().filter(|_| !rolls_back) {
            return Err(error.into());
        }
        let open = self.branch.as_mut().expect("only called for a branch");
        let then = if rolls_back {
            Extent::PART.commit_unrecorded()
        } else {
            "SAVEPOINT accede_begun"
        };
        session::send(
            open.pooled.get(),
            format!("{}; {then}", command.write(quote)),
        )
        .await?;
        if rolls_back {
            self.keep_reads();
            self.abandon();
        }
        Ok(Answer::default())
    }

    async fn run_in_branch(
        &mut self,
        xid: Option<Xid>,
        extent: Extent,
        statement: Statement,
    ) -> Result<Answer, sqlx::Error> {
        let open = self.branch.get_or_insert_with(|| {
            let kind = Kind::of_client(xid);
            self.pooled.session().lent = Some(extent);
            let pooled = self.pooled.take();
            let mut open = AtConnection::new(self.pool.clone(), pooled, kind, Ending::Recorded);
            open.own_branch().reader = Some(self.reader);
            if let Some(basis) = self.reads.take(xid) {
                open.own_branch().basis = basis;
            }
            open
        });
        self.notes.mark_next(false);
        self.notes.set_added_values(0);
        *self.notes.answer.lock() = Answer::default();
        let steps = run_statement(open, statement).await;
        self.notes.mark_next(false);
        // A refused statement has begun nothing, and the session may change before the next one.
        if open.state == State::Idle {
            self.keep_reads();
            self.take_back();
        }
        let mut answer = std::mem::take(&mut *self.notes.answer.lock());
        for done in steps?.into_iter().filter_map(Step::left) {
            answer.affected_rows += done.rows_affected();
            answer.last_insert_id |= done.last_insert_id();
        }
        Ok(answer)
    }

    /// Registers the branch, if there is one, and commits it with its undo record.
    ///
    /// # Errors
    /// The branch is rolled back, unless the error is [`Error::CommitUnknown`].
    pub async fn commit(&mut self) -> Result<(), sqlx::Error> {
        let Some(open) = &mut self.branch else {
            return Ok(());
        };
        match open.commit_keeping_connection().await {
            Ok(()) => {
                self.take_back();
                Ok(())
            }
            Err(error) if matches!(Error::from_sqlx(&error), Some(Error::CommitUnknown { .. })) => {
                Err(error)
            }
            Err(error) => self.roll_back_after(error).await,
        }
    }

    /// Ends a branch that has not written, and leaves the client's transaction open.
    ///
    /// # Errors
    /// If the branch can only roll back.
    pub async fn leave(&mut self) -> Result<(), sqlx::Error> {
        if let Some(error) = self.failure() {
            return Err(error.into());
        }
        self.keep_reads();
        if let Some(open) = &mut self.branch {
            open.pooled.session().lent = Some(Extent::PART);
        }
        self.commit().await
    }

    /// Forgets the branch, whose changes are rolled back in another way, such as with [`ROLLBACK`].
    pub fn abandon(&mut self) {
        self.take_back();
        if self.is_usable() {
            self.pooled.clean();
        }
    }

    /// Whether the loan can go on. If not, the caller must drop it and send [`ROLLBACK`].
    #[must_use]
    pub fn is_usable(&self) -> bool {
        let pooled = self.branch.as_ref().map(|open| &open.pooled);
        let pooled = pooled.unwrap_or(&self.pooled);
        !pooled.is_closed() && pooled.can_send()
    }

    async fn roll_back_after<T>(&mut self, error: sqlx::Error) -> Result<T, sqlx::Error> {
        self.take_back();
        if self.pooled.roll_back().await.is_err() {
            self.pooled.interrupt();
        }
        Err(error)
    }

    fn take_back(&mut self) {
        if let Some(mut open) = self.branch.take() {
            self.pooled = open.pooled.take();
        }
    }
}

async fn run_statement(
    open: &mut AtConnection,
    statement: Statement,
) -> Result<Vec<Step>, sqlx::Error> {
    match open.xid().and_then(|xid| outbox::read(&statement, xid)) {
        Some(insert) => insert.run(open).await,
        None => open.start(statement).await?.try_collect().await,
    }
}
