//! Decides on which server a statement runs, and moves the client's state there.

use accede_proto::Xid;

use super::{
    Connection, Place, Step, Stop,
    checks::unknown_setting,
    control::aborted,
    local::Status,
    pipeline::{Effect, Owner},
};
use crate::{
    ErrorResponse,
    postgres::{
        codes,
        held::{Entry, Host, Isolation, Modes, Server, settings},
        message::frontend::SYNC,
    },
};

/// Unlike SET TRANSACTION, this gives no warning outside a transaction block.
pub(super) const READ_ONLY: &str =
    "SELECT pg_catalog.set_config('transaction_read_only', 'on', true)";

fn cannot_move() -> ErrorResponse {
    let message = "this local transaction has written, locked or taken a snapshot under another \
                   XID, or none; begin and commit the local transaction inside the global one";
    ErrorResponse::new(codes::FEATURE_NOT_SUPPORTED, message)
}

impl<H: Host> Connection<'_, H> {
    /// Whether the client has no XID, and its local transaction is one of its own session.
    pub(super) fn is_plain(&self) -> bool {
        let is_new = self.local.place.is_none() && self.local.status == Status::Idle;
        self.scope.xid().is_none() && (is_new || self.local.place == Some(Place::Own))
    }

    /// Makes another server the current one.
    pub(super) async fn switch(&mut self, place: Place) -> Step {
        if self.servers.current != place {
            self.sync().await?;
            self.servers.current = place;
        }
        Ok(())
    }

    /// Opens the local transaction on the server on which the client's next statement must run.
    /// `only_reads` says that the statement could run on any server that shows the same rows.
    pub(super) async fn enter(&mut self, only_reads: bool) -> Step {
        let xid = self.scope.open_xid();
        match self.local.place {
            Some(place) if place.xid() == xid => Ok(()),
            None if self.batch.is_aside && only_reads => Ok(()),
            // This future is large, and most statements do not need it.
            _ => Box::pin(self.move_to(xid, only_reads)).await,
        }
    }

    async fn move_to(&mut self, xid: Option<Xid>, only_reads: bool) -> Step {
        if self.servers.pipeline.needs_sync() {
            self.settle().await?;
        }
        if self.local.status == Status::Failed {
            return Err(aborted().into());
        }
        if let Some(error) = &self.local.lost {
            return Err(error.clone().into());
        }
        if matches!(self.local.locks.claim, Some((claimed, _)) if Some(claimed) != xid) {
            return Err(cannot_move().into());
        }
        if self.local.place.is_some_and(|place| place != Place::Own) {
            self.leave().await?;
        }
        if std::mem::take(&mut self.batch.is_aside) {
            self.sync().await?;
        }
        self.leave_peer().await?;
        let Some(xid) = xid else {
            return self.open_on(Place::Own).await;
        };
        if self.settings.has_unknown {
            return Err(unknown_setting().into());
        }
        let is_usable = |(held, peer): &mut (Xid, Box<Server<_>>)| {
            *held == xid && self.host.is_alive(&mut peer.pipe)
        };
        if !self.servers.peer.as_mut().is_some_and(is_usable) {
            match self
                .host
                .enter(xid, only_reads && self.may_read_aside())
                .await?
            {
                Entry::Held(turn) => {
                    self.leave_own().await?;
                    return self.open_on_held(xid, turn);
                }
                Entry::Peer(peer) => self.servers.peer = Some((xid, peer)),
                Entry::Aside => return self.read_aside().await,
                Entry::Committed => {
                    self.scope.committed = Some(xid);
                    return match self.local.place {
                        Some(_) => Ok(()),
                        None => self.open_on(Place::Own).await,
                    };
                }
            }
        }
        self.leave_own().await?;
        self.open_on(Place::Peer(xid)).await
    }

    /// Whether a read outside the local transaction would see what it sees inside.
    fn may_read_aside(&self) -> bool {
        self.local.place.is_none()
            && !self.settings.is_stale
            && self.local.settings.session_values.is_empty()
            && self.local.settings.local_values.is_empty()
            && self.isolation().max(self.options.isolation) == Isolation::ReadCommitted
    }

    async fn read_aside(&mut self) -> Step {
        self.catch_up().await?;
        self.batch.is_aside = true;
        // A view can call a function that writes.
        self.servers.send_own(READ_ONLY);
        Ok(())
    }

    /// The modes that the client wants for its local transaction.
    pub(super) fn modes(&self) -> Modes {
        self.local.modes.or(self.settings.default_modes())
    }

    pub(super) fn isolation(&self) -> Isolation {
        self.modes().isolation.unwrap_or_default()
    }

    /// Suspends the local transaction, because its next statement belongs elsewhere.
    async fn leave(&mut self) -> Step {
        if self.local.place.is_none() || self.suspend().await? {
            return Ok(());
        }
        Err(cannot_move().into())
    }

    async fn leave_own(&mut self) -> Step {
        self.leave().await?;
        self.sync().await?;
        self.own.needs_catch_up = true;
        self.check_temporary_tables().await?;
        self.read_settings().await
    }

    /// Refuses to leave the client's own session while a temporary table there hides another
    /// table. Elsewhere, its name would silently mean that one.
    async fn check_temporary_tables(&mut self) -> Step {
        if !self.own.has_temporary_tables {
            return Ok(());
        }
        self.servers.send_own(
            "SELECT count(*), min(t.relname) FILTER (WHERE EXISTS (SELECT FROM pg_catalog.pg_class c \
               WHERE c.relname = t.relname AND c.relpersistence <> 't')) \
             FROM pg_catalog.pg_class t \
             WHERE t.relnamespace = pg_catalog.pg_my_temp_schema() AND t.relkind IN ('r', 'p', 'v')",
        );
        self.sync().await?;
        if let [count, name] = &self.batch.row[..] {
            self.own.has_temporary_tables = count != "0";
            if !name.is_empty() {
                let message = format!(
                    "this connection's temporary table {name:?} hides a permanent one, and a held \
                     session does not have it; drop it before the global transaction, or rename it"
                );
                return Err(ErrorResponse::new(codes::FEATURE_NOT_SUPPORTED, &message).into());
            }
        }
        Ok(())
    }

    /// Returns from a peer to the client's own session, between two local transactions.
    pub(super) async fn leave_peer(&mut self) -> Step {
        if !self.servers.is_peer() {
            return Ok(());
        }
        // The settings may have changed although a statement has failed.
        let error = self.batch.error.take();
        let read = self.read_settings().await;
        let synced = self.sync().await;
        self.batch.error = error.or(self.batch.error.take());
        self.servers.current = Place::Own;
        read.and(synced)
    }

    /// The settings that functions may change for the session.
    fn function_settings(&self) -> Vec<String> {
        let catalog = self.host.catalog();
        let names = catalog
            .all
            .session_settings
            .iter()
            .chain(&self.options.copied_settings);
        names
            .filter(|name| settings::is_copied(name))
            .cloned()
            .collect()
    }

    /// Reads the settings that may have changed on the client's own session or at a peer.
    pub(super) async fn read_settings(&mut self) -> Step {
        let mut names = Vec::new();
        if self.settings.is_stale {
            names.extend(
                self.settings
                    .names
                    .iter()
                    .chain(self.settings.values.keys())
                    .cloned(),
            );
        }
        if self.settings.has_called {
            names.extend(self.function_settings());
        }
        if !names.is_empty() {
            self.without_xid(&settings::read(&names)).await?;
            self.settings
                .update(settings::from_row(names, &self.batch.row));
            self.servers.current().settings = Some(self.settings.version);
        }
        self.settings.is_stale = false;
        // The catalog may yet learn of a function that the client's own session has called.
        self.settings.has_called &=
            self.servers.current == Place::Own && self.function_settings().is_empty();
        Ok(())
    }

    /// Runs a statement about the session. A peer runs it even if the global transaction has ended.
    async fn without_xid(&mut self, sql: &str) -> Step {
        let Some(xid) = self.servers.current.xid() else {
            self.servers.send_own(sql);
            return self.sync().await;
        };
        self.servers.send_own("SET accede.xid = 'closed'");
        self.servers.send_own(sql);
        self.servers.send_own(format!("SET accede.xid = '{xid}'"));
        // After an error, the peer is left without the XID.
        self.sync().await.map_err(|stop| match stop {
            Stop::Skip => {
                let message = "cannot copy this connection's settings to or from the proxy that holds its session";
                ErrorResponse::fatal(codes::CONNECTION_FAILURE, message).into()
            }
            stop => stop,
        })
    }

    /// Brings the client's own session or a peer up to date with what the client did elsewhere.
    async fn catch_up(&mut self) -> Step {
        let version = Some(self.settings.version);
        if self.servers.current().settings != version {
            self.without_xid(&settings::apply(&self.settings.values, false))
                .await?;
            self.servers.current().settings = version;
        }
        if self.servers.current != Place::Own
            || !std::mem::take(&mut self.own.needs_catch_up)
            || self.servers.pipeline.needs_sync()
        {
            return Ok(());
        }
        for name in std::mem::take(&mut self.own.closed) {
            self.servers.send_close(&name, &Owner::Nobody);
        }
        // Otherwise lastval() would return a value from before the global transaction.
        if std::mem::take(&mut self.own.has_used_sequences) {
            self.servers
                .send_statement(b"DISCARD SEQUENCES", false, Owner::Nobody, Effect::None);
        }
        if self.servers.pipeline.needs_sync() {
            self.servers.send(SYNC, &[], Owner::Nobody, Effect::None);
        }
        Ok(())
    }

    /// Opens the local transaction on a server that runs it as it is.
    async fn open_on(&mut self, place: Place) -> Step {
        self.switch(place).await?;
        self.catch_up().await?;
        self.local.place = Some(place);
        if self.local.status == Status::Open {
            self.servers
                .send_command(&self.local.modes.begin(), Effect::Resumes);
        }
        self.restore_local();
        Ok(())
    }
}
