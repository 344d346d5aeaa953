//! Maps a local transaction to a savepoint on the held session.

use accede_proto::Xid;

use super::{
    Connection, Place, Step, Stop,
    batch::Phase,
    local::Status,
    messages::ignore_skip,
    pipeline::{Effect, Owner},
};
use crate::{
    ErrorResponse,
    limits::SERVER_GRACE,
    postgres::{
        codes,
        held::{Host, Isolation, Modes, branch::RESET, locks, settings},
        message::{self, frontend},
    },
};

const SAVEPOINT: &str = "SAVEPOINT \"accede local transaction\"";
pub(super) const RELEASE: &str = "RELEASE \"accede local transaction\"";
const ROLL_BACK: &str = "ROLLBACK TO \"accede local transaction\"";

/// The settings with which the server would end a held session before its deadline.
pub(super) const IDLE_TIMEOUT: &str = "idle_in_transaction_session_timeout";
pub(super) const TRANSACTION_TIMEOUT: &str = "transaction_timeout";

impl<H: Host> Connection<'_, H> {
    /// Opens the local transaction on a held session. Nothing here waits for the server.
    pub(super) fn open_on_held(&mut self, xid: Xid, mut turn: H::Turn) -> Step {
        let level = self.isolation().max(self.options.isolation);
        turn.check_level(level, self.options)?;
        let restarts = turn.restarts_for(level, self.options);
        let begins = restarts || turn.transaction.is_none();
        if begins {
            turn.begin(self.host.now(), level);
        }
        let is_other_client = turn.server.client.replace(self.id) != Some(self.id);
        // A rollback to the savepoint restores the settings of whoever came before.
        let has_settings =
            turn.server.settings.take() == Some(self.settings.version) && !is_other_client;
        let has_advisory_locks = turn.has_advisory_locks;
        turn.is_in_use = true;
        self.servers.turn = Some(turn);
        self.servers.current = Place::Held(xid);
        self.local.place = Some(Place::Held(xid));
        self.send_postponed();
        if restarts {
            if has_advisory_locks {
                self.servers
                    .send_command(&locks::take_again(self.options, "lock"), Effect::None);
            }
            self.servers.send_command("ROLLBACK", Effect::None);
        }
        if begins {
            let modes = Modes {
                isolation: Some(level),
                // The server's default stays in force: platforms use it to fence a former primary.
                is_read_only: None,
            };
            self.servers.send_command(&modes.begin(), Effect::None);
            let signed_xid = xid.as_u64().cast_signed().to_string();
            self.servers.send_call(self.options.mark, &[signed_xid]);
            self.send_timeouts();
        }
        self.servers.send_command(SAVEPOINT, Effect::None);
        if begins || is_other_client {
            self.servers.close_foreign_statements(&self.statements);
        }
        if is_other_client && (restarts || !begins) {
            // Otherwise lastval() would return another connection's value.
            self.servers.send_command("DISCARD SEQUENCES", Effect::None);
        }
        if !has_settings {
            self.send_settings(begins);
        }
        self.restore_modes();
        self.restore_local();
        Ok(())
    }

    /// Replaces the session's settings with the client's. That also ends an earlier SET LOCAL.
    fn send_settings(&mut self, is_clean: bool) {
        if !is_clean {
            for reset in RESET {
                self.servers.send_command(reset, Effect::None);
            }
        }
        if !self.settings.values.is_empty() {
            // The values of most clients never change, so the statement is worth preparing.
            let sql = settings::apply(&self.settings.values, false);
            let recurs = self.settings.names.is_empty();
            self.servers
                .send_statement(sql.as_bytes(), recurs, Owner::Proxy, Effect::None);
        }
        let is_set = |name| self.settings.values.contains_key(name);
        if !is_clean || is_set(IDLE_TIMEOUT) || is_set(TRANSACTION_TIMEOUT) {
            self.send_timeouts();
        }
    }

    fn restore_modes(&mut self) {
        if self.modes().is_read_only == Some(true) {
            self.servers
                .send_command("SET TRANSACTION READ ONLY", Effect::None);
        }
    }

    /// Makes the server end the session at its deadline, if the proxy hangs or its machine is gone.
    pub(super) fn send_timeouts(&mut self) {
        let now = self.host.now();
        if let Some(branch) = self.servers.branch() {
            let left = branch.deadline.saturating_duration_since(now) + SERVER_GRACE;
            if branch.server.major_version() >= 17 {
                self.servers
                    .send_command(&format!("SET {TRANSACTION_TIMEOUT} = 0"), Effect::None);
            }
            // With SET, `pg_stat_statements` would get an entry for each value.
            let sql = format!("SELECT pg_catalog.set_config('{IDLE_TIMEOUT}', $1, false)");
            self.servers
                .send_call(&sql, &[left.as_millis().to_string()]);
        }
    }

    /// Ends a batch whose local transaction is open on a held session.
    pub(super) async fn end_batch_on_held(&mut self) -> Step {
        if self.local.status == Status::Idle && self.batch.error.is_none() {
            return self.commit_on_held().await;
        }
        match self.sync().await {
            Err(Stop::Skip) => self.recover().await,
            synced => synced,
        }
    }

    pub(super) fn release_turn(&mut self) {
        if let Some(mut turn) = self.servers.turn.take() {
            turn.is_in_use = false;
        }
        self.servers.current = Place::Own;
        self.local.place = None;
    }

    /// After an error, frees the held session at once unless the client could still roll back to a
    /// savepoint of its own.
    pub(super) async fn recover(&mut self) -> Step {
        if self.local.savepoints.is_empty() {
            self.roll_back_on_held().await?;
        }
        Ok(())
    }

    /// Dooms the global transaction if the server's error calls for that. Returns whether it did.
    pub(super) fn doom_after(&mut self, error: &ErrorResponse) -> bool {
        let Some(branch) = self.servers.branch() else {
            return false;
        };
        let is_retryable = branch.is_doomed_by(error, self.options);
        let message = if is_retryable {
            format!(
                "the global transaction rolls back, because retrying the local one cannot help \
                 after this error: {error}; retry the global transaction"
            )
        } else if !branch.postponed.is_empty() {
            // A rollback to the savepoint would undo a commit that its client has been told of.
            format!(
                "the commit of an earlier local transaction has failed with {}, so the global \
                 transaction rolls back",
                error.code()
            )
        } else {
            return false;
        };
        self.lose(
            &ErrorResponse::new(codes::TRANSACTION_ROLLBACK, &message),
            is_retryable,
        );
        true
    }

    /// Rolls back the local transaction. If that fails, the state of the session is unknown, so
    /// the global transaction rolls back.
    pub(super) async fn roll_back_on_held(&mut self) -> Step {
        let Some(turn) = &mut self.servers.turn else {
            return Ok(());
        };
        turn.note_rollback();
        let phase = std::mem::replace(&mut self.batch.phase, Phase::Housekeeping);
        let error = self.batch.error.take();
        self.servers.send_command(ROLL_BACK, Effect::None);
        self.servers.send_command(RELEASE, Effect::None);
        let synced = ignore_skip(self.sync().await);
        match self.batch.error.clone() {
            None if synced.is_ok() => self.release_turn(),
            why => {
                let why = why.as_ref().map_or("no response", ErrorResponse::message);
                let message = format!(
                    "a local rollback has failed, so the global transaction rolls back: {why}"
                );
                self.lose(
                    &ErrorResponse::new(codes::TRANSACTION_ROLLBACK, &message),
                    false,
                );
            }
        }
        self.batch.phase = phase;
        self.batch.error = error;
        synced
    }

    /// Rolls back whatever is open on a held session, without telling the client.
    pub(super) async fn leave_held(&mut self) -> Step {
        let (Some(_), Some(place)) = (&self.servers.turn, self.local.place) else {
            return Ok(());
        };
        if self.servers.current != place {
            self.skip(self.servers.pipeline.unanswered.len());
            self.servers.current = place;
        }
        self.batch.phase = Phase::Housekeeping;
        self.client.discard_withheld();
        self.servers.pipeline.disown();
        loop {
            if std::mem::take(&mut self.servers.pipeline.is_copying) {
                let output = &mut self.servers.current().pipe.output;
                message::write(output, frontend::COPY_FAIL, &[b"the client has left\0"]);
            }
            self.drain().await?;
            if !self.servers.pipeline.is_copying {
                break;
            }
        }
        ignore_skip(self.sync().await)?;
        self.roll_back_on_held().await
    }

    /// Gives up a held session whose global transaction rolls back.
    pub(super) fn lose(&mut self, error: &ErrorResponse, is_retryable: bool) {
        if self.servers.turn.is_none() {
            return;
        }
        // A client that has all its responses expects no error until its next message.
        let is_waiting = matches!(self.batch.phase, Phase::Idle | Phase::Receiving);
        let is_expected = !is_waiting || !self.servers.pipeline.unanswered.is_empty();
        self.skip(self.servers.pipeline.unanswered.len());
        self.servers.pipeline.reset();
        // A block that has only read loses nothing, and may continue under another XID or none.
        let local = &self.local;
        let is_intact = !is_expected
            && local.status == Status::Open
            && local.has_only_read()
            && self.isolation() == Isolation::ReadCommitted;
        if is_expected {
            self.report(error);
        }
        self.local.lost = (!is_intact).then(|| error.clone());
        self.servers.current = Place::Own;
        self.local.place = None;
        if let Some(turn) = self.servers.turn.take() {
            self.host.doom(turn, error.message(), is_retryable);
        }
    }
}
