//! Fails the rest of a transaction that was rolled back, so that it cannot commit without its start.
//!
//! After a deadlock, many clients start their next work without a ROLLBACK, because they know that the
//! server has ended the transaction. So a BEGIN or another XID ends the failing too. Work without an
//! XID only suspends it, because a package may send that in the middle of a transaction.

use accede_proxy_wire::mysql::{Error, status};

use super::{Session, statement::Request};
use crate::mysql::{classify::first_word, failure::Failure};

impl Session<'_> {
    pub(super) fn check_not_aborted(&self) -> Result<(), Error> {
        self.aborted.as_ref().map_or(Ok(()), |error| {
            let reason = error.reason();
            Err(Error::rollback(format!(
                "the local transaction can only roll back: {reason}"
            )))
        })
    }

    /// Rolls the transaction back because of this error.
    pub(super) async fn abort(&mut self, error: &Error, was_open: bool) -> Result<(), Failure> {
        let has_written = self.has_written();
        self.roll_back().await?;
        // The server lets a client go on after a deadlock. Under an XID, that must neither drop
        // earlier writes nor commit the later ones one by one.
        let would_split = has_written || self.server.flags().await? & status::AUTOCOMMIT != 0;
        let may_go_on =
            error.number == Error::DEADLOCK && !(would_split && self.scope.xid().is_some());
        if was_open && !may_go_on {
            self.fail_until_rollback(error.clone()).await?;
        }
        Ok(())
    }

    /// Ends a transaction that a deadlock has aborted, and returns that error.
    pub(super) async fn forget_deadlock(&mut self) -> Result<Option<Error>, Failure> {
        let deadlock = self
            .aborted
            .take_if(|error| error.number == Error::DEADLOCK);
        if deadlock.is_some() {
            self.roll_back().await?;
        }
        Ok(deadlock)
    }

    /// Precedes a change of `accede.xid`.
    pub(super) async fn suspend_deadlock(&mut self) -> Result<(), Failure> {
        if let Some(deadlock) = self.scope.xid().zip(self.forget_deadlock().await?) {
            self.remnants.deadlock = Some(deadlock);
        }
        Ok(())
    }

    /// Follows a change of `accede.xid`.
    pub(super) async fn resume_deadlock(&mut self) -> Result<(), Failure> {
        let now = self.scope.xid();
        match self.remnants.deadlock.take_if(|_| now.is_some()) {
            Some((xid, error)) if now == Some(xid) => self.fail_until_rollback(error).await,
            _ => Ok(()),
        }
    }

    /// Precedes a statement while a deadlock is suspended. Its transaction's COMMIT must fail.
    pub(super) async fn check_suspended_deadlock(
        &mut self,
        request: &Request,
    ) -> Result<(), Failure> {
        let word = first_word(&request.sql).to_ascii_lowercase();
        let ends = ["begin", "start", "rollback", "commit"].contains(&&*word);
        match self.remnants.deadlock.take_if(|_| ends) {
            Some((_, error)) if word == "commit" => self.fail_until_rollback(error).await,
            _ => Ok(()),
        }
    }

    async fn fail_until_rollback(&mut self, error: Error) -> Result<(), Failure> {
        // Drivers skip their ROLLBACK if the session reports no transaction.
        if !self.server.is_in_transaction().await? {
            self.must_run("START TRANSACTION READ ONLY").await?;
        }
        self.aborted = Some(error);
        Ok(())
    }
}
