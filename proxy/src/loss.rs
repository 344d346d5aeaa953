//! Keeps a global transaction from committing until it has repeated its lost writes.

use std::{
    collections::{HashMap, hash_map::Entry},
    sync::Arc,
};

use accede_proto::Xid;
use accede_proxy_wire::{loss::Loss, target::Targets};
use accede_rm_agent::proxied::CommitBlock;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

pub(crate) fn log(loss: &Loss) {
    let Loss { xid, why, .. } = loss;
    match loss.repeatable {
        Some(_) => tracing::info!(%xid, why, "a global transaction must repeat its writes"),
        None => tracing::info!(%xid, why, "rolling back a global transaction"),
    }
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
