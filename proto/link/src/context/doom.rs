//! Transactions that must not commit, whatever their code returns.
//!
//! Contexts are copied and carried by hand, so that none of them can hold this. It is kept for the
//! whole process, by XID, as long as a task here would act on it.

use std::{
    collections::{HashMap, hash_map::Entry},
    fmt,
    sync::{Arc, LazyLock},
};

use accede_proto::Xid;
use parking_lot::Mutex;

use super::{NoTransaction, joinable};
use crate::reason::one_line;

/// The longest reason, in bytes: it stands in headers, and in the coordinator's log.
const MAX_REASON_BYTES: usize = 512;

static WATCHED: LazyLock<Mutex<HashMap<Xid, Watched>>> = LazyLock::new(Mutex::default);

#[derive(Default)]
struct Watched {
    watches: usize,
    doom: Option<Arc<str>>,
}

/// Hears, as long as it lives, whether its transaction is [doomed](doom) in this process.
///
/// Who begins a transaction has one until it ends, and so has
/// [`IncomingXidLayer`](crate::propagate::IncomingXidLayer) until its service has answered. For
/// servers that no layer fits: make one before the handler runs, and answer with an error if there
/// is a [`reason`](Self::reason) afterwards.
#[derive(Debug)]
pub struct DoomWatch {
    xid: Xid,
}

impl DoomWatch {
    /// Watches this transaction from now on.
    #[must_use]
    pub fn new(xid: Xid) -> Self {
        WATCHED.lock().entry(xid).or_default().watches += 1;
        Self { xid }
    }

    /// Why the transaction must roll back, if it must.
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

/// Makes the running task's transaction roll back, whatever its function returns: its commit is
/// refused, with this reason. In a service that only takes part, the answer to its caller becomes an
/// error. The first reason counts.
///
/// ```
/// use accede_link::context::{NoTransaction, doom};
///
/// # struct Answer { accepted: bool }
/// /// For a service that says 200 and means no.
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
/// [`NoTransaction`] if the task works for none that it can join; a saga's step returns an error
/// instead.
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
            "the transaction may still commit, because this service has already answered its \
             request. Await every call before the handler returns"
        ),
    }
}

/// Whether a task of this process begins or serves the transaction now.
pub(crate) fn is_open_here(xid: Xid) -> bool {
    WATCHED.lock().contains_key(&xid)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::{TransactionContext, sync_scope};

    #[test]
    fn the_first_reason_stays_as_long_as_somebody_watches() {
        let xid = Xid::from_u64(0xd00d).expect("an id");
        let within = |reason: &str| sync_scope(Some(xid.into()), || doom(reason));
        assert!(within("nobody hears it").is_ok());
        let first = DoomWatch::new(xid);
        assert_eq!(first.reason(), None);
        assert!(within("too\nlate").is_ok() && within("later").is_ok());
        let second = DoomWatch::new(xid);
        drop(first);
        assert_eq!(second.reason().as_deref(), Some("too late"));
        assert!(is_open_here(xid));
        drop(second);
        assert!(!is_open_here(xid));
        assert_eq!(DoomWatch::new(xid).reason(), None);
    }

    #[test]
    fn there_must_be_a_transaction_to_doom() {
        assert_eq!(doom("x"), Err(NoTransaction));
        let step = TransactionContext::of_step(Xid::from_u64(1).expect("an id"));
        assert_eq!(sync_scope(Some(step), || doom("x")), Err(NoTransaction));
    }
}
