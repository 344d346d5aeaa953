//! Tells the coordinator that an undo waits for a lock in its database, and for whom.
//!
//! A [`Watch`](crate::engine::transaction::watch::Watch) would miss most of these waits, because an
//! undo [spreads them over short attempts](super::row_waits). But the undo knows when it has met a
//! lock, so only the blocker has to be looked up.

use std::{collections::BTreeSet, convert::Infallible, fmt::Display, sync::Arc};

use accede_proto::{Xid, v1};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::{
    task::JoinHandle,
    time::{sleep, timeout},
};

use super::finish::{BranchKey, PhaseTwoError};
use crate::{
    at::codec::UndoRecord,
    clock,
    engine::{dialect::Dialect, pool::AtPool},
    limits,
};

/// A database that shows who blocks a session.
pub(crate) trait ShowsBlockers: Dialect {
    /// Looks up the wait of a session that undoes `xid`. Returns `None` if it is not waiting, or if
    /// there is no answer.
    fn wait_of(pool: &AtPool<Self>, xid: Xid, session: i64) -> BoxFuture<'_, Option<Shown>>;
}

/// What the database shows of a session's wait.
#[derive(Debug)]
pub(crate) struct Shown {
    /// Such as "a row of stock". `None` if privileges hide even whether the session waits.
    pub(crate) lock: Option<String>,
    pub(crate) blocker: String,
}

/// Stands for a blocker that the database does not name.
pub(crate) const UNKNOWN_BLOCKER: &str = "another session";

/// Names a session, with those of the labeled facts that are known.
pub(crate) fn session_name(id: impl Display, facts: &[(&str, &str)]) -> String {
    let known = facts.iter().filter(|(_, fact)| !fact.is_empty());
    let known = Vec::from_iter(known.map(|(label, fact)| format!("{label}{fact}")));
    if known.is_empty() {
        format!("session {id}")
    } else {
        format!("session {id} ({})", known.join(", "))
    }
}

/// The current lock wait of one undo, shared by its attempts and by the task that looks it up.
#[derive(Clone, Debug, Default)]
pub(crate) struct UndoWait(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// The database's session of the current attempt.
    session: Option<i64>,
    /// The tables of the undo record, once that has been read.
    tables: Option<String>,
    /// How many waits have ended. A lookup that outlasts its wait is discarded.
    ended: u32,
    is_waiting: bool,
    /// The table in which the undo has found a row locked.
    busy_table: Option<String>,
    shown: Option<Shown>,
}

impl State {
    /// Completes the words "waiting for".
    fn describe(&self) -> String {
        let shown = self.shown.as_ref();
        let lock = shown.and_then(|shown| shown.lock.as_deref());
        let lock = lock.unwrap_or("a lock");
        let blocker = shown.map_or(UNKNOWN_BLOCKER, |shown| &shown.blocker);
        match self.busy_table.as_ref().or(self.tables.as_ref()) {
            Some(table) if lock.ends_with(&format!(" {table}")) => {
                format!("{lock}, behind {blocker}")
            }
            Some(tables) => format!("{lock} to restore rows of {tables}, behind {blocker}"),
            None => format!("{lock} on undo_log, behind {blocker}"),
        }
    }
}

impl UndoWait {
    /// Notes that an attempt has read the undo record, in this session of the database.
    pub(crate) fn begin_attempt(&self, session: i64, record: &UndoRecord) {
        let tables = BTreeSet::from_iter(record.tables.iter().map(|table| &*table.name));
        let mut state = self.0.lock();
        (state.session, state.tables) = (Some(session), Some(Vec::from_iter(tables).join(", ")));
    }

    /// Notes that locking rows of this table has failed.
    pub(super) fn note_busy(&self, table: &str) {
        self.0.lock().busy_table = Some(table.to_owned());
    }

    /// Notes that an attempt has failed because of a lock, and has given up its session.
    pub(super) fn note_locked(&self) {
        let mut state = self.0.lock();
        (state.session, state.is_waiting) = (None, true);
    }

    /// Notes that the undo has got the lock that it was waiting for.
    pub(super) fn end(&self) {
        let mut state = self.0.lock();
        state.ended += 1;
        (state.is_waiting, state.busy_table, state.shown) = (false, None, None);
    }

    /// Runs all attempts of the undo, and reports its waits. An error says what it last waited for.
    pub(crate) async fn watch<DB: ShowsBlockers>(
        &self,
        pool: &AtPool<DB>,
        key: BranchKey,
        undo: impl Future<Output = Result<(), PhaseTwoError>>,
    ) -> Result<(), PhaseTwoError> {
        tokio::select! {
            biased;
            undone = undo => undone.map_err(|error| self.explain(error)),
            never = self.keep_reporting(pool, key) => match never {},
        }
    }

    async fn keep_reporting<DB: ShowsBlockers>(
        &self,
        pool: &AtPool<DB>,
        key: BranchKey,
    ) -> Infallible {
        // On MySQL, even the first attempt waits for a table lock, and nothing tells the undo so.
        let slow_from = clock::now() + *limits::UNDO_LOOKUP_PAUSE.end();
        let (mut due, mut lookup) = (clock::now(), None::<JoinHandle<()>>);
        sleep(limits::BLOCKED_AFTER).await;
        loop {
            let (is_waiting, now) = (self.0.lock().is_waiting, clock::now());
            if is_waiting {
                pool.registrar().blocked(key.xid);
            }
            let is_due = now >= due && lookup.as_ref().is_none_or(JoinHandle::is_finished);
            if is_due && (is_waiting || now >= slow_from) {
                // A task of its own outlives the undo. Dropping the query would close its connection.
                lookup = Some(tokio::spawn(self.clone().look_up(pool.clone(), key)));
                due = now + rand::random_range(limits::UNDO_LOOKUP_PAUSE);
            }
            sleep(limits::BLOCKED_AGAIN).await;
        }
    }

    async fn look_up<DB: ShowsBlockers>(self, pool: AtPool<DB>, key: BranchKey) {
        let (session, ended) = {
            let state = self.0.lock();
            (state.session, state.ended)
        };
        let shown = async { DB::wait_of(&pool, key.xid, session?).await };
        let shown = timeout(limits::WAITS_QUESTION, shown).await.ok().flatten();
        let waits_for = {
            let mut state = self.0.lock();
            if let Some(shown) = shown.filter(|_| state.ended == ended) {
                state.is_waiting |= shown.lock.is_some();
                state.shown = Some(shown);
            }
            state.is_waiting.then(|| state.describe())
        };
        if let Some(waits_for) = waits_for {
            let wait = v1::UndoWait {
                xid: key.xid.as_u64(),
                branch: key.branch,
                resource: pool.resource().to_owned(),
                waits_for,
            };
            pool.registrar().undo_waits(wait).await;
        }
    }

    fn explain(&self, mut error: PhaseTwoError) -> PhaseTwoError {
        let (state, is_locked) = (self.0.lock(), error.is_locked());
        if let PhaseTwoError::Failed { reason } | PhaseTwoError::Unavailable { reason } = &mut error
        {
            if is_locked {
                *reason = format!(
                    "the undo timed out waiting for {}; end the blocking transaction. The agent \
                     will retry, unless the branch is stuck",
                    state.describe()
                );
            } else if state.is_waiting {
                *reason = format!(
                    "{reason}, after the undo had waited for {}",
                    state.describe()
                );
            }
        }
        error
    }
}
