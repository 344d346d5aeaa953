//! Marks transactions as rollback-only, regardless of what their code returns.
//!
//! Contexts are copied and passed around manually, so they cannot hold the mark. The mark is stored
//! process-wide by XID for as long as a `DoomWatch` for that transaction exists.

use std::{
    collections::{HashMap, hash_map::Entry},
    fmt,
    sync::{Arc, LazyLock},
};

use accede_proto::Xid;
use parking_lot::Mutex;

use super::{NoTransaction, joinable};
use crate::reason::one_line;

/// Maximum length of a rollback-only reason, in bytes. The reason is sent in headers and stored in
/// the coordinator's log.
const MAX_REASON_BYTES: usize = 512;

static WATCHED: LazyLock<Mutex<HashMap<Xid, Watched>>> = LazyLock::new(Mutex::default);

#[derive(Default)]
struct Watched {
    watches: usize,
    doom: Option<Arc<str>>,
}

/// Observes whether a transaction is [doomed](doom), that is, marked rollback-only, in this
/// process.
///
/// The client that begins a transaction holds a watch until the transaction ends, and
/// [`IncomingXidLayer`](crate::propagate::IncomingXidLayer) holds one until its service responds.
/// If your server cannot use the layer, create a watch before the handler runs, and respond with an
/// error if it has a [`reason`](Self::reason) afterward.
#[derive(Debug)]
pub struct DoomWatch {
    xid: Xid,
}

impl DoomWatch {
    /// Starts watching the transaction.
    #[must_use]
    pub fn new(xid: Xid) -> Self {
        WATCHED.lock().entry(xid).or_default().watches += 1;
        Self { xid }
    }

    /// Returns why the transaction must roll back, if it is marked rollback-only.
    #[must_use]
    pub fn reason(&self) -> Option<Arc<str>> {
        WATCHED.lock().get(&self.xid)?.doom.clone()
    }
}

impl Drop for DoomWatch {
    fn drop(&mut self) {
        if let Entry::Occupied(mut watched) = WATCHED.lock().entry(self.xid) {
            watched.get_mut().watches -= 1;
            if watched.get().watches == 0 {
                watched.remove();
            }
        }
    }
}

/// Marks the current transaction as rollback-only, regardless of what its function returns.
///
/// The commit then fails with this reason. In a service that only participates, the response to its
/// caller becomes an error. Only the first reason is kept.
///
/// ```
/// use accede_link::context::{NoTransaction, doom};
///
/// # struct Answer { accepted: bool }
/// /// For a service that reports failures with status 200.
/// fn check(answer: &Answer) -> Result<(), NoTransaction> {
///     if !answer.accepted {
///         doom("the bank did not accept the payment")?;
///     }
///     Ok(())
/// }
/// # assert!(check(&Answer { accepted: true }).is_ok());
/// # assert!(check(&Answer { accepted: false }).is_err());
/// ```
///
/// # Errors
/// [`NoTransaction`] if the task has no transaction that it can join. A saga step should return an
/// error instead.
pub fn doom(reason: impl fmt::Display) -> Result<(), NoTransaction> {
    let context = joinable().ok_or(NoTransaction)?;
    doom_transaction(context.xid(), format_args!("{reason}"));
    Ok(())
}

pub(crate) fn doom_transaction(xid: Xid, reason: fmt::Arguments<'_>) {
    let reason = one_line(reason, MAX_REASON_BYTES);
    tracing::warn!(%xid, reason, "the transaction must roll back");
    match WATCHED.lock().get_mut(&xid) {
        Some(watched) => {
            watched.doom.get_or_insert_with(|| reason.into());
        }
        None => tracing::error!(
            %xid,
            "the transaction may still commit, because this service has already responded to \
             its request. Await every call before the handler returns"
        ),
    }
}

pub(super) fn is_doomed(xid: Xid) -> bool {
    WATCHED.lock().get(&xid).is_some_and(|it| it.doom.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::{TransactionContext, sync_scope};

    #[test]
    fn first_rollback_only_reason_is_kept_while_the_transaction_is_watched() {
        let xid = Xid::from_u64(0xd00d).expect("an id");
        let within = |reason: &str| sync_scope(Some(xid.into()), || doom(reason));
        assert!(within("nobody hears it").is_ok());
        let first = DoomWatch::new(xid);
        assert_eq!(first.reason(), None);
        assert!(within("too\nlate").is_ok() && within("later").is_ok());
        let second = DoomWatch::new(xid);
        drop(first);
        assert_eq!(second.reason().as_deref(), Some("too late"));
        drop(second);
        assert_eq!(DoomWatch::new(xid).reason(), None);
    }

    #[test]
    fn marking_rollback_only_fails_without_a_joinable_transaction() {
        assert_eq!(doom("x"), Err(NoTransaction));
        let step = TransactionContext::of_step(Xid::from_u64(1).expect("an id"));
        assert_eq!(sync_scope(Some(step), || doom("x")), Err(NoTransaction));
    }
}
