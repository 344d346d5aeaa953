//! Suspends a local transaction that has only read, and continues it on any server.
//!
//! Frameworks begin a transaction long before they know its XID, or leave one open while another
//! connection works. At READ COMMITTED, such a transaction consists of its settings and savepoints.

use super::{
    Connection, Place, Step, Stop,
    local::{Local, Status, Turn},
    messages::ignore_skip,
    send::{NAME, PEER_NAME},
};
use crate::postgres::held::{
    Access, Host, Isolation,
    settings::{self, Values},
};

/// What a suspension does about the locks of a local transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Locks {
    /// They prevent it, because the transaction may continue elsewhere.
    Prevent,
    /// They stay in the held session, where the transaction will continue.
    Claimed,
}

impl<H: Host> Connection<'_, H> {
    /// Gives the turn to another connection, if the local transaction can be suspended.
    pub(super) async fn yield_turn(&mut self) -> Step {
        self.local.turn = Turn::Kept;
        match self.step_aside().await {
            Err(Stop::Skip) => self.leave_held().await?,
            suspended => drop(suspended?),
        }
        ignore_skip(self.sync().await)
    }

    /// Ends the local transaction on its server and returns true, if it can be suspended.
    pub(super) async fn suspend(&mut self) -> Step<bool> {
        self.suspend_with(Locks::Prevent).await
    }

    pub(super) async fn suspend_with(&mut self, locks: Locks) -> Step<bool> {
        let local = &self.local;
        let catalog = self.host.catalog();
        let has_snapshot =
            local.access > Access::None && self.isolation() > Isolation::ReadCommitted;
        if local.is_pinned || local.has_work || has_snapshot || local.locks.may_hide_write() {
            return Ok(false);
        }
        // These would become permanent with a COMMIT, although the client may yet roll back.
        let mut tentative = local.settings.session_names.clone();
        tentative.extend(
            local
                .effects
                .session_settings
                .iter()
                .filter(|name| settings::is_copied(name))
                .cloned(),
        );
        // The rollback that takes such settings back would release the locks.
        if !local.locks.taken.is_empty() && (locks == Locks::Prevent || !tentative.is_empty()) {
            return Ok(false);
        }
        let by_functions = catalog
            .all
            .local_settings
            .iter()
            .filter(|name| local.access > Access::Read && settings::is_copied(name));
        let names: Vec<_> = local
            .settings
            .local_names
            .iter()
            .chain(by_functions)
            .chain(&tentative)
            .cloned()
            .collect();
        let mut values = Values::new();
        if local.access > Access::None || !names.is_empty() {
            let comma = if names.is_empty() { "" } else { "," };
            self.servers.send_own(format!(
                "{}{comma} {}",
                settings::read(&names),
                self.has_state_column(locks)
            ));
            self.settle().await?;
            if self
                .batch
                .row
                .last()
                .is_none_or(|has_state| has_state != "f")
            {
                return Ok(false);
            }
            values = settings::from_row(names, &self.batch.row);
        }
        let mut session = self.local.settings.take_session_values();
        let local = &self.local;
        let is_for_session = |name: &String, _: &mut _| {
            tentative.contains(name)
                && !local.settings.local_names.contains(name)
                && !local.effects.local_settings.contains(name)
        };
        session.extend(values.extract_if(.., is_for_session));
        let suspended = Local {
            status: local.status,
            modes: local.modes,
            savepoints: local.savepoints.clone(),
            access: local.access.min(Access::Read),
            ..Local::default()
        };
        self.end_on_server(!tentative.is_empty()).await?;
        values.retain(|name, value| {
            self.settings.is_stale || self.settings.values.get(name) != Some(value)
        });
        self.local = suspended;
        self.local.settings.local_values = values;
        if !session.is_empty() {
            self.local.settings.session_values.push((0, session));
        }
        Ok(true)
    }

    /// Commits, which keeps what functions have set unseen, unless the client `has_set` something.
    async fn end_on_server(&mut self, has_set: bool) -> Step {
        match (self.servers.turn.is_some(), has_set) {
            (true, true) => return self.roll_back_on_held().await,
            (true, false) => return self.commit_on_held().await,
            _ if self.local.status == Status::Open || self.local.is_wrapped => self
                .servers
                .send_own(if has_set { "ROLLBACK" } else { "COMMIT" }),
            _ => {}
        }
        self.sync().await
    }

    /// Restores the settings and savepoints of a local transaction that was suspended.
    pub(super) fn restore_local(&mut self) {
        for (_, values) in self.local.settings.session_values.clone() {
            self.servers.send_own(settings::apply(&values, false));
            self.local
                .settings
                .session_names
                .extend(values.keys().cloned());
            self.settings.names.extend(values.into_keys());
            self.local.settings.is_changed = true;
        }
        if self.servers.turn.is_none() {
            // This server keeps or discards them itself.
            self.settings.is_stale |=
                !std::mem::take(&mut self.local.settings.session_values).is_empty();
        }
        let values = std::mem::take(&mut self.local.settings.local_values);
        if !values.is_empty() {
            self.servers.send_own(settings::apply(&values, true));
            self.local.settings.local_names.extend(values.into_keys());
            self.local.settings.is_changed = true;
        }
        for savepoint in self.local.savepoints.clone() {
            self.servers.send_own(&savepoint.text);
        }
    }

    /// A column that says whether the local transaction has written, holds a lock that excludes
    /// others, or has a cursor or a snapshot.
    fn has_state_column(&self, locks: Locks) -> String {
        // On a held session, the first transaction id is that of the earlier local transactions.
        let earlier = u8::from(self.servers.current != Place::Own);
        // On the client's own session, locks that it took for the session are not at stake.
        let counts_advisory = locks == Locks::Prevent && (earlier == 1 || self.locks.own == 0);
        // A row lock takes a transaction id, as a write does.
        let counts_ids = !self.local.locks.has_rows();
        // The proxy may not know yet which level is the default there.
        let has_snapshot = earlier == 0 && self.local.access > Access::None;
        format!(
            "(SELECT count(*) FILTER (WHERE locktype = 'transactionid' AND {counts_ids}) > {earlier} \
               OR count(*) FILTER (WHERE locktype = 'advisory' AND {counts_advisory} AND NOT ({}) \
                 OR locktype = 'relation' AND (mode NOT IN ('AccessShareLock', 'RowShareLock', 'RowExclusiveLock') \
                   OR mode = 'RowExclusiveLock' AND relation IN (SELECT ftrelid FROM pg_catalog.pg_foreign_table))) > 0 \
               FROM pg_catalog.pg_locks WHERE pid = pg_catalog.pg_backend_pid()) \
             OR EXISTS (SELECT FROM pg_catalog.pg_cursors WHERE NOT is_holdable AND name NOT IN ('', '{}', '{}')) \
             OR {has_snapshot} AND pg_catalog.current_setting('transaction_isolation') LIKE ANY ('{{rep%,ser%}}')",
            self.options.is_mark,
            NAME.escape_ascii(),
            PEER_NAME.escape_ascii(),
        )
    }
}
