//! What the connections of one XID and the task of its branch share: the session, and whose turn it
//! is.

use std::{
    ops::{Deref, DerefMut},
    sync::Arc,
    time::Instant,
};

use accede_proto::Xid;
use accede_proxy_wire::{
    ErrorResponse,
    postgres::{codes, held::Branch},
};
use bytes::Bytes;
use tokio::{
    sync::{Mutex, MutexGuard, OwnedMutexGuard, watch},
    time::sleep,
};

use super::link::Link;
use crate::{
    clock,
    limits::{CLAIM_POLL, KEPT_BYTES},
    postgres::pipe::release_if_large,
};

pub(super) struct Holding {
    pub(super) xid: Xid,
    pub(super) began: Instant,
    /// Present while the stage is [`Stage::Open`]. Its lock is the turn, granted in order.
    pub(super) session: Arc<Mutex<Option<Branch<Link>>>>,
    state: watch::Sender<State>,
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) stage: Stage,
    /// The number of connections that wait for the turn.
    pub(super) waiters: usize,
    /// The global commit waits for the turn.
    pub(super) is_ending: bool,
    /// See [`Branch::has_work`].
    pub(super) has_work: bool,
    /// The branch's task has reported the outcome, and the XID has left the map.
    pub(super) is_reported: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) enum Stage {
    /// The branch is registering, or waiting for a session.
    #[default]
    Opening,
    Open,
    /// Another proxy holds the session, and can be reached as these bytes say.
    Elsewhere(Bytes),
    /// The branch has voted. The coordinator knows the outcome.
    Voted,
    /// The global transaction had committed before.
    Committed,
    /// The branch has failed or is rolled back, and statements get this error.
    Failed {
        error: ErrorResponse,
        is_retryable: bool,
    },
}

impl Holding {
    pub(super) fn new(xid: Xid) -> Self {
        Self {
            xid,
            began: clock::now(),
            session: Arc::default(),
            state: watch::Sender::default(),
        }
    }

    pub(super) fn get<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.state.borrow())
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut State)) {
        self.state.send_modify(change);
    }

    /// Waits until `find` returns something.
    pub(super) async fn until<T>(&self, find: impl Fn(&State) -> Option<T>) -> T {
        let mut changes = self.state.subscribe();
        loop {
            if let Some(found) = find(&changes.borrow_and_update()) {
                return found;
            }
            // This fails only without a sender, and `self` has one.
            let _ = changes.changed().await;
        }
    }

    /// Moves on to another stage, unless the branch has ended.
    pub(super) fn advance(&self, stage: Stage) {
        self.update(|state| {
            if matches!(state.stage, Stage::Opening | Stage::Open) {
                state.stage = stage;
            }
        });
    }

    /// Makes the global transaction roll back, unless the branch has ended.
    pub(super) fn doom(&self, why: &str, is_retryable: bool) {
        let error = ErrorResponse::new(
            codes::TRANSACTION_ROLLBACK,
            why.trim_start_matches("accede: "),
        );
        self.advance(Stage::Failed {
            error,
            is_retryable,
        });
    }

    /// Waits until the branch has failed, and returns the error and whether a retry may help.
    pub(super) async fn failure(&self) -> (ErrorResponse, bool) {
        self.until(|state| match &state.stage {
            Stage::Failed {
                error,
                is_retryable,
            } => Some((error.clone(), *is_retryable)),
            _ => None,
        })
        .await
    }

    /// Waits until no local transaction that has written or locked is open.
    pub(super) async fn unused_session(&self) -> MutexGuard<'_, Option<Branch<Link>>> {
        loop {
            let session = self.session.lock().await;
            if !session.as_ref().is_some_and(Branch::is_claimed) {
                return session;
            }
            drop(session);
            sleep(CLAIM_POLL).await;
        }
    }

    /// Takes the turn if it is free.
    pub(super) fn try_turn(self: &Arc<Self>) -> Option<Turn> {
        self.with_session(Arc::clone(&self.session).try_lock_owned().ok()?)
    }

    /// Waits for the turn. Returns `None` if the branch has ended.
    pub(super) async fn turn(self: &Arc<Self>) -> Option<Turn> {
        self.update(|state| state.waiters += 1);
        let _waiter = Waiter(self);
        self.with_session(Arc::clone(&self.session).lock_owned().await)
    }

    fn with_session(
        self: &Arc<Self>,
        session: OwnedMutexGuard<Option<Branch<Link>>>,
    ) -> Option<Turn> {
        let is_open = session.is_some() && self.get(|state| matches!(state.stage, Stage::Open));
        is_open.then(|| Turn {
            holding: Arc::clone(self),
            session,
        })
    }
}

struct Waiter<'a>(&'a Holding);

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.update(|state| state.waiters -= 1);
    }
}

/// The exclusive use of a held session.
pub(super) struct Turn {
    pub(super) holding: Arc<Holding>,
    session: OwnedMutexGuard<Option<Branch<Link>>>,
}

impl Deref for Turn {
    type Target = Branch<Link>;

    fn deref(&self) -> &Self::Target {
        self.session
            .as_ref()
            .expect("a turn is only made with a session")
    }
}

impl DerefMut for Turn {
    fn deref_mut(&mut self) -> &mut Self::Target {
        self.session
            .as_mut()
            .expect("a turn is only made with a session")
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        release_if_large(&mut self.server.pipe.input, KEPT_BYTES);
        if self.is_in_use() {
            let why = "a connection ended in the middle of its local transaction, so the global transaction rolls back";
            self.holding.doom(why, false);
        } else if self.has_work() && !self.holding.get(|state| state.has_work) {
            self.holding.update(|state| state.has_work = true);
        }
    }
}
