//! Drives one client's connection: relays its bytes to and from the server, and commits its
//! branches.

mod pipes;
mod review;
mod skip_locked;

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use accede_proto::{Xid, retryable};
use accede_proxy_wire::{
    Branch, Client, Doubt, ErrorResponse, Event, Request, Rows, Rules, Scope, Search, Session,
    Start, Statement, Upcoming,
    postgres::{codes, guard, startup},
};
use accede_rm_agent::{
    Error,
    proxied::{self, Connection, Duplicate, Local, Mode, Savepoint, Sent, Tracker},
    sqlx,
};
use bytes::Bytes;
use tokio::time::timeout;

use self::pipes::Pipes;
use crate::{
    limits::CLOSE_TIMEOUT,
    loss,
    postgres::{Shared, classify},
    sqlstate,
    stream::Stream,
    unmarked::Writer,
};

/// Classifies one connection's SQL, and provides the statements that join it to a global
/// transaction.
struct Sql<'a> {
    shared: &'a Shared,
    /// Whether the client is connected to the database that the proxy's agent serves.
    is_own_database: bool,
    /// The proxy or the connection's own options refuse unmarked writes.
    refuses_unmarked: bool,
    /// The connection's options make it `local`, as for a tool.
    is_tool: bool,
    /// That tool has begun to drop the capture, as `pg_restore --clean` does. Its later statements
    /// could not call the capture's functions, and have no undecided rows to spare.
    has_dropped_capture: AtomicBool,
    writer: Writer,
    tracker: Arc<Tracker>,
}

fn for_agent(scope: Scope) -> proxied::Scope {
    match scope {
        Scope::Plain => proxied::Scope::Plain,
        Scope::Global(xid) => proxied::Scope::Global(xid),
        Scope::Local => proxied::Scope::Local,
        Scope::Closed => proxied::Scope::Closed,
    }
}

impl Rules for Sql<'_> {
    fn classify(&self, sql: &[u8]) -> Statement {
        let (statement, evades_required) = self.shared.classifier.read(sql);
        if let (Statement::Neutral, Ok(sql)) = (&statement, str::from_utf8(sql)) {
            self.tracker.note_setting(sql);
        }
        if self.is_tool && classify::drops_capture(sql) {
            self.has_dropped_capture.store(true, Ordering::Relaxed);
        } else if matches!(statement, Statement::SetXid(Some(_))) {
            self.has_dropped_capture.store(false, Ordering::Relaxed);
        }
        match statement {
            Statement::SetXid(Some(_)) if !self.is_own_database => {
                Statement::Invalid(self.shared.upstream.other_database())
            }
            // Without the capture, there are no undoable changes to wait for.
            Statement::Outside { refusal, then } if !self.is_captured() && !self.requires_xid() => {
                match *then {
                    Statement::Begin | Statement::RollbackTo => Statement::HiddenEnd(refusal),
                    _ => Statement::Irreversible(refusal),
                }
            }
            statement @ (Statement::Read | Statement::Outside { .. }) => statement,
            statement if self.requires_xid() && evades_required => {
                Statement::NeedsXid(statement.into())
            }
            statement => statement,
        }
    }

    fn split_script(&self, sql: &Bytes) -> Vec<Bytes> {
        classify::split_script(sql)
    }

    fn join(&self, from: Option<Xid>, to: Option<Xid>) -> Vec<Request> {
        self.enter(Some(from.into()), to.into())
    }

    fn enter(&self, from: Option<Scope>, to: Scope) -> Vec<Request> {
        self.tracker.before_join();
        let (from, to) = (from.map(for_agent), for_agent(to));
        let is_plain = |scope| scope == proxied::Scope::Plain;
        let forbids_writes = is_plain(to) && self.requires_xid();
        let mut requests = match self.is_captured() {
            _ if forbids_writes && from.is_none_or(is_plain) => Vec::new(),
            true => self.shared.branches().join(from, to),
            false => self.shared.branches().join_without_capture(from, to),
        };
        // Each transaction gets the setting again, because a pooler may give it another session.
        let require = || ("SET LOCAL accede.xid = required".to_owned(), Vec::new());
        requests.extend(forbids_writes.then(require));
        requests
    }

    fn checks(&self, scope: Scope) -> bool {
        match scope {
            Scope::Global(_) => true,
            Scope::Local | Scope::Closed => self.is_captured(),
            // Without the capture, nothing in the database acts on `required`.
            Scope::Plain => self.requires_xid() && !self.is_captured(),
        }
    }

    fn follows(&self, scope: Scope) -> bool {
        self.checks(scope) || scope == Scope::Local && self.shared.mode == Mode::Xa
    }

    fn requires_xid(&self) -> bool {
        self.refuses_unmarked && self.is_own_database
    }

    fn is_captured(&self) -> bool {
        self.is_own_database
            && self.shared.is_captured()
            && !self.has_dropped_capture.load(Ordering::Relaxed)
    }

    fn note_unmarked_write(&self) {
        if self.is_own_database {
            self.writer.note_unmarked_write();
        }
    }

    fn note_refused_write(&self, error: &ErrorResponse) {
        self.writer.note_refused_write(error.message());
    }

    fn before_statement(&self, xid: Option<Xid>, statement: Upcoming<'_>) -> Start {
        if let Some((xid, sql)) = xid.zip(statement.sql) {
            self.shared.clients.repeats.note_statement(xid, sql);
        }
        if !self.is_own_database {
            return Start::Now;
        }
        let sent = Sent {
            xid,
            sql: statement.sql.and_then(|sql| str::from_utf8(sql).ok()),
            values: statement.values,
            types: statement.types,
            may_search: statement.may_search
                && (self.is_captured() || self.shared.mode == Mode::Xa),
            is_write: statement.is_write,
            may_repeat: statement.may_repeat,
        };
        match self.tracker.before(&self.shared.branches(), sent) {
            proxied::Start::Now => Start::Now,
            proxied::Start::AfterSnapshot => Start::AfterSnapshot,
            proxied::Start::AfterWait => Start::AfterWait,
        }
    }

    fn has_searches(&self) -> bool {
        self.tracker.has_searches()
    }

    fn has_contended_searches(&self) -> bool {
        self.tracker.may_wait()
    }

    fn reads_wait(&self) -> bool {
        proxied::reads_wait()
    }

    fn note(&self, event: Event<'_>) {
        match event {
            Event::ReadsWait(wait) => self.tracker.set_reads(wait),
            Event::Isolation(level) => self.tracker.note_isolation(level),
            Event::SearchesDropped => self.tracker.forget_searches(),
            Event::Snapshot(snapshot) => self.tracker.note_snapshot(snapshot),
            Event::Backend(backend) => self.tracker.note_backend(backend),
            Event::Savepoint => self.tracker.note_savepoint(Savepoint::Set),
            Event::Release => self.tracker.note_savepoint(Savepoint::Release),
            Event::RolledBack => self.tracker.note_savepoint(Savepoint::RollBackTo),
            Event::RollbackToSavepoint => self.tracker.note_unlocked(),
            Event::NothingInserted => self.tracker.note_nothing_inserted(),
            Event::End => self.tracker.end(&self.shared.branches()),
        }
    }

    fn note_read(&self, xid: Xid, snapshot: &str) {
        self.tracker
            .note_read(&self.shared.branches(), xid, snapshot);
    }

    fn shortcut(
        &self,
        label: u64,
        searches: &[&Search],
        snapshot: Option<&str>,
    ) -> Option<Request> {
        let is_possible = self.is_captured() && !self.tracker.is_migrating();
        let branches = is_possible.then(|| self.shared.branches())?;
        let searches = searches.iter().map(|search| search.sql());
        branches.shortcut(label, searches, snapshot, &self.tracker)
    }

    fn shortcut_for_reads(&self, xid: Xid) -> Option<Request> {
        let branches = self.is_captured().then(|| self.shared.branches())?;
        branches.shortcut_for_reads(xid)
    }

    fn note_committed_reads(&self) {
        let metrics = &self.shared.clients.metrics;
        metrics.count_commit(sqlstate::commit(&Ok(())));
    }

    fn note_refused_shortcut(&self, label: u64) {
        self.shared.branches().note_refused_shortcut(label);
    }

    fn keeps_statements(&self) -> bool {
        self.shared.branches().sessions_stay()
    }
}

pub(crate) struct Relay<'a> {
    shared: &'a Shared,
    session: Session<Sql<'a>>,
    pipes: Pipes<'a>,
    tracker: Arc<Tracker>,
}

impl<'a> Relay<'a> {
    pub(crate) fn new(
        shared: &'a Shared,
        (client, server): (&'a mut Stream, &'a mut Stream),
        how: Client,
        (startup, database): (&[u8], &[u8]),
    ) -> Self {
        let user = startup::parameters(startup).find(|(name, _)| *name == b"user");
        let role = user.map_or(&[][..], |(_, role)| role);
        let tracker = Arc::new(Tracker::new(startup, &String::from_utf8_lossy(role)));
        let sql = Sql {
            tracker: Arc::clone(&tracker),
            shared,
            is_own_database: database == shared.upstream.database().as_bytes(),
            refuses_unmarked: shared.requires_transaction || startup::requires_xid(startup),
            is_tool: startup::is_local(startup),
            has_dropped_capture: AtomicBool::new(false),
            writer: Writer::of_startup(startup, shared.requires_transaction),
        };
        Self {
            shared,
            session: Session::new(sql, how, startup),
            pipes: Pipes::new(client, server),
            tracker,
        }
    }

    /// Relays until either side disconnects. The server then rolls back any open transaction.
    pub(crate) async fn run(mut self) {
        let error = self.relay().await.err();
        self.tracker.end(&self.shared.branches());
        let lost = self.pipes.is_server_gone().then(sqlstate::server_lost);
        self.session.note_end(error.as_ref().or(lost.as_ref()));
        self.act_on_losses().await;
        if let Some(error) = error {
            if error.code() != codes::ADMIN_SHUTDOWN {
                tracing::warn!(%error, "closed a client's connection");
            }
            self.session.close(&error);
        }
        let _ = timeout(CLOSE_TIMEOUT, self.pipes.drain(&mut self.session)).await;
    }

    async fn relay(&mut self) -> Result<(), ErrorResponse> {
        let shared = self.shared;
        // Each connection waits on its own cancellation token, so that connections do not contend
        // for the shared token's lock.
        let stopping = shared.clients.stopping.child_token();
        let mut stop = std::pin::pin!(stopping.cancelled());
        let mut xid = None;
        loop {
            self.session.advance()?;
            self.act_on_losses().await;
            if let Some(branch) = self.session.commit_wanted() {
                let scope = Scope::Global(branch.xid);
                Box::pin(self.commit(scope, branch.has_changes, branch.is_reported)).await?;
                continue;
            }
            if let Some((scope, has_changes)) = self.session.check_wanted() {
                Box::pin(self.commit(scope, has_changes, false)).await?;
                continue;
            }
            if let Some(may_repeat) = self.session.review_wanted() {
                let must_repeat = Box::pin(self.review(may_repeat)).await;
                (self.session)
                    .end_review(must_repeat.map_err(|error| sqlstate::for_client(&error)));
                continue;
            }
            if let Some(sql) = self.session.rewrite_wanted() {
                Box::pin(self.skip_undecided(&sql)).await;
                continue;
            }
            if let Some(names) = self.session.lock_wanted() {
                Box::pin(shared.branches().before_lock(&names)).await;
                continue;
            }
            if self.pipes.is_client_gone() || self.pipes.is_server_gone() {
                return Ok(());
            }
            if self.session.awaits_turn() {
                Box::pin(self.wait_for_turn()).await?;
                continue;
            }
            if std::mem::replace(&mut xid, self.session.xid()) != xid && xid.is_some() {
                shared.branches().caught_up().await;
            }
            // Do not close a connection during its login: a server that refuses the login sends its
            // own error and disconnects.
            let can_stop = self.session.is_idle() && self.session.is_logged_in();
            tokio::select! {
                biased;
                () = self.exchange() => {}
                () = &mut stop, if can_stop => {
                    return Err(ErrorResponse::fatal(codes::ADMIN_SHUTDOWN, "the proxy is stopping"));
                }
            }
        }
    }

    /// Waits until the client's next statement may run, and meanwhile relays the responses to earlier
    /// ones. Nobody awaits that statement anymore if one of those has failed, or if either side has left.
    async fn wait_for_turn(&mut self) -> Result<(), ErrorResponse> {
        let (shared, tracker) = (self.shared, Arc::clone(&self.tracker));
        let key = self.session.cancel_key().unwrap_or_default();
        let cancelable = shared.clients.cancels.register(key);
        let branches = shared.branches();
        let mut wait = std::pin::pin!(tracker.wait(&branches));
        while self.session.awaits_turn()
            && !self.pipes.is_client_gone()
            && !self.pipes.is_server_gone()
        {
            tokio::select! {
                biased;
                waited = &mut wait => {
                    self.session.end_wait(waited.map_err(|error| sqlstate::for_client(&error)));
                }
                () = cancelable.requested() => self.session.end_wait(Err(canceled())),
                () = self.exchange() => self.session.advance()?,
            }
        }
        Ok(())
    }

    async fn act_on_losses(&mut self) {
        for loss in self.session.take_losses().into_iter().inspect(loss::log) {
            let (branches, repeats) = (self.shared.branches(), &self.shared.clients.repeats);
            Box::pin(async move {
                if repeats.add(&loss, branches.block_commit(loss.xid)).await {
                    return;
                }
                let never = std::pin::pin!(std::future::pending());
                let mut local = branches.local(proxied::Scope::Global(loss.xid), None, never);
                local.doom(loss.reason()).await;
            })
            .await;
        }
    }

    /// Writes output until there is new input or one side has disconnected.
    async fn exchange(&mut self) {
        let busy = self.session.busy_branch();
        let exchange = self.pipes.exchange(&mut self.session);
        match busy {
            Some(Branch { xid, backend, .. }) => {
                Box::pin(self.shared.branches().watch(xid, backend, exchange)).await;
            }
            None => exchange.await,
        }
    }

    /// Checks and commits the local transaction. This completes even if the client disconnects, so
    /// that the coordinator learns the outcome.
    async fn commit(
        &mut self,
        scope: Scope,
        has_changes: bool,
        is_reported: bool,
    ) -> Result<(), ErrorResponse> {
        let (shared, xid) = (self.shared, scope.xid().map(tracing::field::display));
        // A COMMIT in the same batch as a search precedes the ReadyForQuery that would wait for this.
        let reviewed = Box::pin(self.review(false)).await;
        let key = self.session.cancel_key().unwrap_or_default();
        let cancelable = shared.clients.cancels.register(key);
        let canceled = async {
            cancelable.requested().await;
            Error::Database {
                doing: "committing the branch",
                source: sqlstate::from_server(canceled()),
            }
        };
        let canceled = std::pin::pin!(canceled);
        let snapshot = self.session.snapshot();
        let branches = shared.branches();
        let mut local = branches.local(for_agent(scope), snapshot, canceled);
        let commits = !self.session.only_checks();
        if commits {
            local.track(&self.tracker);
        }
        if let Some(snapshot) = self.session.snapshot_for_doubts() {
            local.doubt_since(snapshot);
        }
        let failure = self.session.take_failure();
        let doubts = self.session.take_doubts();
        let mut result = match reviewed {
            Ok(_) => self.confirm(&mut local, doubts).await,
            Err(error) => Err(error),
        };
        if commits && result.is_ok() {
            result = match (failure, scope) {
                (Some(error), _) => Err(failed_commit(error)),
                (None, Scope::Plain) => self.commit_unless_written().await,
                _ => local.commit(self, has_changes).await,
            };
            // A deferred unique constraint fails only at the commit. The conflicting row may still
            // be undone, so wait for its transaction as for any other unique violation.
            if let Some(error) = result.as_ref().err().and_then(sqlstate::duplicate) {
                let doubts = vec![Doubt::Duplicate(error.clone())];
                result = self.confirm(&mut local, doubts).await.and(result);
            }
        }
        local.end(result.is_ok());
        let mut result = result.map_err(|error| sqlstate::for_client(&local.failed(error)));
        if let (Err(error), true) = (&mut result, is_reported) {
            let is_conflict = error.code() == codes::SERIALIZATION_FAILURE;
            *error = sqlstate::after_results_sent(error);
            let why = retryable::reason(error.message().to_owned(), is_conflict);
            local.doom(why).await;
        }
        if xid.is_some() && (commits || result.is_err()) {
            shared
                .clients
                .metrics
                .count_commit(sqlstate::commit(&result));
        }
        match result {
            Err(error) if error.is_fatal() => return Err(error),
            Err(_) if self.pipes.is_server_gone() => return Err(sqlstate::server_lost()),
            Err(ref error) => {
                tracing::info!(xid, code = error.code(), %error, "a local transaction did not commit")
            }
            Ok(()) if commits => {
                tracing::debug!(xid, "committed a local transaction");
                if let Some((xid, written)) = scope.xid().zip(self.session.committed_targets()) {
                    shared.clients.repeats.note_commit(xid, written);
                }
            }
            Ok(()) => {}
        }
        self.session.end_commit(result);
        Ok(())
    }

    /// Ends a transaction that lacks a required XID.
    async fn commit_unless_written(&mut self) -> Result<(), Error> {
        let refuse_writes = if self.shared.is_captured() {
            guard::REFUSE_UNCAPTURED_WRITES
        } else {
            guard::REFUSE_WRITES
        };
        let statements = [refuse_writes, guard::REFUSE_DESTRUCTION, "COMMIT"];
        let requests = statements.map(|sql| (sql.to_owned(), Vec::new()));
        self.session.ask(&requests);
        self.answer().await.map(drop).map_err(failed_commit)
    }

    /// Waits until no rollback of another transaction can invalidate the responses that the session
    /// is holding back.
    async fn confirm(&mut self, local: &mut Local<'_>, doubts: Vec<Doubt>) -> Result<(), Error> {
        let (mut last, mut has_skipped): (Option<(Search, u64)>, _) = (None, false);
        for doubt in doubts {
            match doubt {
                // One check covers all INSERTs that inserted nothing, so only the first needs it.
                Doubt::Skipped if std::mem::replace(&mut has_skipped, true) => {}
                Doubt::Skipped => local.doubt_skipped(self).await?,
                Doubt::Missed(search, rows) => {
                    let sql = String::from_utf8_lossy(search.sql());
                    let is_repeated =
                        last.is_some_and(|last| last.0.is_like(&search) && last.1 == rows);
                    local
                        .doubt_missed(self, (&search, &sql), rows, is_repeated)
                        .await?;
                    last = Some((search, rows));
                }
                Doubt::Duplicate(error) => {
                    let [schema, index, detail] =
                        b"snD".map(|tag| error.field(tag).unwrap_or_default());
                    let duplicate = Duplicate {
                        schema,
                        index,
                        detail,
                    };
                    local.doubt_duplicate(duplicate).await?;
                }
            }
        }
        local.confirm().await
    }

    async fn rows(&mut self) -> Result<Rows, sqlx::Error> {
        self.answer().await.map_err(sqlstate::from_server)
    }

    async fn answer(&mut self) -> Result<Rows, ErrorResponse> {
        loop {
            self.session.advance()?;
            if let Some(answer) = self.session.answer() {
                return answer;
            }
            if self.pipes.is_server_gone() {
                return Err(sqlstate::server_lost());
            }
            // The rest of the client's message will never arrive, and the proxy's own messages are
            // queued behind it.
            if self.pipes.is_client_gone() && self.session.is_inside_message() {
                let message = "the client left in the middle of a message";
                return Err(ErrorResponse::fatal(codes::CONNECTION_FAILURE, message));
            }
            self.exchange().await;
        }
    }
}

fn canceled() -> ErrorResponse {
    let message = "the statement was canceled while it waited for the coordinator";
    ErrorResponse::new(codes::QUERY_CANCELED, message)
}

fn failed_commit(error: ErrorResponse) -> Error {
    Error::Database {
        doing: "committing the local transaction",
        source: sqlstate::from_server(error),
    }
}

impl Connection for Relay<'_> {
    type Statement = Search;

    async fn ask(&mut self, requests: &[Request]) -> Result<Rows, sqlx::Error> {
        self.session.ask(requests);
        self.rows().await
    }

    async fn describe(
        &mut self,
        requests: &[Request],
        search: &Search,
    ) -> Result<Rows, sqlx::Error> {
        self.session.ask_and_describe(requests, search);
        self.rows().await
    }

    async fn ask_with(
        &mut self,
        around: &[Request; 2],
        query: &str,
        search: &Search,
    ) -> Result<Rows, sqlx::Error> {
        self.session.ask_with(around, query, search);
        self.rows().await
    }

    fn expected_images(&self) -> Option<&str> {
        self.session.expected_images()
    }

    fn rows_before_error(&mut self) -> Rows {
        self.session.take_rows()
    }
}
