//! Lets a local transaction that has only locked step aside, and keeps its [`Claim`] in force.

use std::sync::{Arc, Weak};

use super::{Connection, Step, suspend::Locks};
use crate::postgres::held::{Claim, Host, Sql};

impl<H: Host> Connection<'_, H> {
    /// Gives up the turn and returns true, if the local transaction has at most locked. Its locks
    /// stay in the held session.
    pub(super) async fn step_aside(&mut self) -> Step<bool> {
        let Some(xid) = self.servers.current.xid() else {
            return Ok(false);
        };
        let locks = self.local.locks.taken.clone();
        if locks.is_empty() {
            return self.suspend_with(Locks::Claimed).await;
        }
        // The claim must be in place before another connection can get the turn.
        let claim = Arc::new(Claim(locks.clone()));
        if let Some(branch) = self.servers.branch() {
            branch.claims.retain(|claim| claim.strong_count() > 0);
            branch.claims.push(Arc::downgrade(&claim));
        }
        let is_aside = self.suspend_with(Locks::Claimed).await?;
        if is_aside {
            self.local.locks.taken = locks;
            self.local.locks.claim = Some((xid, claim));
        }
        Ok(is_aside)
    }

    /// Returns, with the turn, once no other connection claims a lock that the statement may need.
    pub(super) async fn await_claims(&mut self, sql: &Sql, parameters: &[u8]) -> Step {
        while let Some(claim) = self.excluding_claim(sql, parameters) {
            self.settle().await?;
            // The claim's owner may need the turn before it can end.
            self.step_aside().await?;
            self.host.await_release(claim).await?;
            self.enter(false).await?;
        }
        Ok(())
    }

    pub(super) fn excluding_claim(&mut self, sql: &Sql, parameters: &[u8]) -> Option<Weak<Claim>> {
        let own = self.local.locks.claim.as_ref().map(|(_, claim)| claim);
        let claims = self.servers.branch()?.claims.iter();
        let mut others = claims
            .filter_map(Weak::upgrade)
            .filter(|claim| !own.is_some_and(|own| Arc::ptr_eq(own, claim)));
        let found = others.find(|claim| claim.excludes(sql, parameters))?;
        Some(Arc::downgrade(&found))
    }
}
