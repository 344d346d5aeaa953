//! Decides what lost writes mean for their global transaction.

use std::{
    collections::{HashMap, hash_map::Entry},
    sync::{Arc, Once, OnceLock},
};

use accede_proto::{Xid, checks};
use accede_proxy_wire::{loss::Loss, target::Targets};
use accede_rm_agent::proxied::CommitBlock;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

static HAS_ALL_CHECKS: OnceLock<bool> = OnceLock::new();

/// Makes this process's proxies act as under `ACCEDE_CHECKS=all`, unless the variable has another
/// value. Call it before they start.
pub fn default_to_all_checks() {
    HAS_ALL_CHECKS.get_or_init(|| checks::are_on() || std::env::var_os("ACCEDE_CHECKS").is_none());
}

pub(crate) fn has_all_checks() -> bool {
    *HAS_ALL_CHECKS.get_or_init(checks::are_on)
}

/// Returns the loss if its global transaction must not commit. A suspected loss needs
/// `ACCEDE_CHECKS=all`, with which no failure can be made up for. A deliberate one needs the level.
pub(crate) fn judge(mut loss: Loss) -> Option<Loss> {
    static WARNING: Once = Once::new();
    if loss.is_deliberate && !checks::has_level() {
        return None;
    }
    let is_checked = has_all_checks()
        && !loss.is_deliberate
        && (!loss.is_certain || loss.repeatable.take().is_some());
    if is_checked && !checks::has_level() {
        loss.why += "; ACCEDE_CHECKS=warn lets the application make up for that";
    }
    let Loss { xid, why, .. } = &loss;
    if loss.is_certain || has_all_checks() {
        match loss.repeatable {
            Some(_) => tracing::info!(%xid, why, "a global transaction must repeat its writes"),
            None => tracing::info!(%xid, why, "rolling back a global transaction"),
        }
        return Some(loss);
    }
    WARNING.call_once(|| {
        tracing::warn!(
            %xid,
            why,
            "if the application catches this error, its global transaction commits without these \
             writes; start the proxy with ACCEDE_SAFETY=1 or ACCEDE_CHECKS=all to roll it back \
             instead. This is logged only once"
        );
    });
    None
}

/// The global transactions that can commit only once they have repeated their lost writes. A held
/// session keeps this record itself.
#[derive(Clone)]
pub(crate) struct AwaitedRepeats {
    by_xid: Arc<Mutex<HashMap<Xid, Awaited>>>,
    stopping: CancellationToken,
}

struct Awaited {
    /// The tables that have not been written again.
    tables: Targets,
    lift: oneshot::Sender<()>,
}

impl AwaitedRepeats {
    pub(crate) fn new(stopping: CancellationToken) -> Self {
        Self {
            by_xid: Arc::default(),
            stopping,
        }
    }

    /// Blocks the global commit until the loss is made up for. Returns false if that is impossible,
    /// and the caller must then roll the transaction back.
    pub(crate) async fn add(
        &self,
        loss: &Loss,
        register: impl Future<Output = Option<CommitBlock>>,
    ) -> bool {
        let Some(tables) = loss.repeatable.clone() else {
            return false;
        };
        if let Some(awaited) = self.by_xid.lock().get_mut(&loss.xid) {
            awaited.tables.extend(tables);
            return true;
        }
        let Some(block) = register.await else {
            return false;
        };
        let (lift, lifted) = oneshot::channel();
        self.by_xid
            .lock()
            .insert(loss.xid, Awaited { tables, lift });
        tokio::spawn(self.clone().keep(block, loss.clone(), lifted));
        true
    }

    async fn keep(self, mut block: CommitBlock, loss: Loss, lifted: oneshot::Receiver<()>) {
        tokio::select! {
            biased;
            Ok(()) = lifted => return block.lift(),
            () = block.ordered() => {}
            () = self.stopping.cancelled() => {}
        }
        self.by_xid.lock().remove(&loss.xid);
        block.doom(loss.why);
    }

    /// Notes a local transaction that has committed.
    pub(crate) fn note_commit(&self, xid: Xid, written: &Targets) {
        if let Entry::Occupied(mut awaited) = self.by_xid.lock().entry(xid) {
            let tables = &mut awaited.get_mut().tables;
            tables.retain(|table| !written.contains(table));
            if tables.is_empty() {
                let _ = awaited.remove().lift.send(());
            }
        }
    }
}
