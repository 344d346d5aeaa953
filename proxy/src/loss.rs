//! Keeps a global transaction from committing until it has repeated its lost writes.

use std::{collections::HashMap, sync::Arc};

use accede_proto::Xid;
use accede_proxy_wire::{
    loss::{Loss, Unrepeated},
    target::Targets,
};
use accede_rm_agent::proxied::CommitBlock;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

pub(crate) fn log(loss: &Loss) {
    let Loss { xid, why, .. } = loss;
    match loss.repeat {
        Some(_) => tracing::info!(%xid, why, "a global transaction must repeat its writes"),
        None => tracing::info!(%xid, why, "rolling back a global transaction"),
    }
}

/// The global transactions that can commit only once they have repeated their lost writes. A held
/// session keeps this record itself.
///
/// A transaction's block stays until its end, even after a repeat. The next attempt may be lost too,
/// and the coordinator would refuse a second block while the first is still being lifted.
#[derive(Clone)]
pub(crate) struct AwaitedRepeats {
    by_xid: Arc<Mutex<HashMap<Xid, Unrepeated>>>,
    stopping: CancellationToken,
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
        if loss.repeat.is_none() {
            return false;
        }
        let is_blocked = {
            let mut by_xid = self.by_xid.lock();
            let is_blocked = by_xid.contains_key(&loss.xid);
            by_xid.entry(loss.xid).or_default().add(loss.clone());
            is_blocked
        };
        if is_blocked {
            return true;
        }
        let Some(block) = register.await else {
            self.by_xid.lock().remove(&loss.xid);
            return false;
        };
        tokio::spawn(self.clone().keep(block, loss.xid));
        true
    }

    async fn keep(self, mut block: CommitBlock, xid: Xid) {
        tokio::select! {
            () = block.ordered() => {}
            () = self.stopping.cancelled() => {}
        }
        let unrepeated = self.by_xid.lock().remove(&xid).unwrap_or_default();
        match unrepeated.first() {
            Some(loss) => block.doom(loss.reason()),
            None => block.lift(),
        }
    }

    /// Notes a statement that is about to run.
    pub(crate) fn note_statement(&self, xid: Xid, sql: &[u8]) {
        if let Some(unrepeated) = self.by_xid.lock().get_mut(&xid) {
            unrepeated.note_statement(sql);
        }
    }

    /// Notes a local transaction that has committed.
    pub(crate) fn note_commit(&self, xid: Xid, written: &Targets) {
        if let Some(unrepeated) = self.by_xid.lock().get_mut(&xid) {
            unrepeated.note_commit(written);
        }
    }
}
