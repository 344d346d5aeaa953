//! Reports a branch's actual outcome to the coordinator.

use std::sync::Arc;

use accede_proto::Xid;

use crate::engine::pool::{
    admission,
    connection::{Poolable, PooledConnection},
};
use crate::{error::Error, registrar::Registrar};

/// Why a local transaction did not commit.
#[derive(Debug)]
pub(crate) struct NotCommitted {
    pub(crate) error: Error,
    /// Whether the transaction is known to have rolled back.
    pub(crate) certain: bool,
}

/// Reports to the coordinator how a registered branch ended, even if the future that commits it is
/// dropped.
pub(crate) struct Outcome {
    registrar: Arc<dyn Registrar>,
    xid: Xid,
    branch: u32,
    /// The COMMIT may have been sent.
    pub(crate) sent: bool,
    reported: bool,
}

impl std::fmt::Debug for Outcome {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Outcome")
            .field("xid", &self.xid)
            .field("branch", &self.branch)
            .finish_non_exhaustive()
    }
}

impl Outcome {
    pub(crate) fn new(registrar: Arc<dyn Registrar>, xid: Xid, branch: u32) -> Self {
        Self {
            registrar,
            xid,
            branch,
            sent: false,
            reported: false,
        }
    }

    /// Reports the result of the statement that ends phase one, and makes the connection reusable.
    ///
    /// # Errors
    /// The error in `ended`, if the branch did not commit.
    pub(crate) async fn settle<DB: Poolable>(
        self,
        pooled: &mut PooledConnection<DB>,
        ended: Result<(), NotCommitted>,
    ) -> Result<(), Error> {
        let is_rolled_back = ended.as_ref().is_err_and(|failed| failed.certain);
        let result = self.report(ended);
        if result.is_ok() {
            pooled.clean();
        } else if is_rolled_back {
            // The connection is closed if this fails, which rolls back as well.
            let _ = pooled.roll_back().await;
        }
        result
    }

    /// Reports the result of the statement that ends phase one.
    ///
    /// # Errors
    /// The error in `ended`, if the branch did not commit.
    pub(crate) fn report(self, ended: Result<(), NotCommitted>) -> Result<(), Error> {
        let Err(NotCommitted { error, certain }) = ended else {
            self.done();
            return Ok(());
        };
        if certain {
            self.withdrawn();
        } else {
            self.doomed(error.to_string());
        }
        Err(error)
    }

    pub(crate) fn done(mut self) {
        self.reported = true;
        admission::note_branch(self.xid);
        self.registrar.done(self.xid, self.branch);
    }

    pub(crate) fn withdrawn(mut self) {
        self.reported = true;
        self.registrar.withdrawn(self.xid, self.branch);
    }

    /// Does not report the branch's outcome separately, because the response to a phase-two order
    /// carries it.
    pub(crate) fn reported_by_order(mut self) {
        self.reported = true;
        self.registrar.over(self.xid, self.branch);
    }

    pub(crate) fn doomed(mut self, detail: String) {
        self.reported = true;
        self.registrar.doomed(self.xid, self.branch, detail);
    }
}

impl Drop for Outcome {
    fn drop(&mut self) {
        match (self.reported, self.sent) {
            (true, _) => {}
            // The connection is rolled back or closed, so the branch can never commit.
            (false, false) => self.registrar.withdrawn(self.xid, self.branch),
            (false, true) => {
                let detail = "the future that was committing the branch was dropped".to_owned();
                self.registrar.doomed(self.xid, self.branch, detail);
            }
        }
    }
}
