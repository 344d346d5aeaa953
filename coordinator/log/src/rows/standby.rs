//! An instance that does not lead: it follows the log, and takes over when the log stands still.

use tokio::time::sleep;

use super::format::{Kind, Recovered, Resign, Row};
use super::instance::AfterFailover;
use super::limits::{AWAIT_REFILL, BEAT, POLL};
#[cfg(feature = "planted-bugs")]
use super::planted::{self, Bug};
use super::replica::{Replica, body};
use super::tables::Append;
use super::trouble::Trouble;
use crate::StateMachine;
use crate::clock::Stopwatch;

struct Standby {
    /// Since when the log has stood still while the database responded.
    silence: Stopwatch,
    /// The last `lead` row that this instance sent. It may be in the log although its statement
    /// failed.
    claim: Option<Row>,
    /// Why that statement failed, until a leader writes. Reads that succeed in between do not show
    /// that the database takes writes.
    claim_failure: Option<Trouble>,
}

impl<S: StateMachine> Replica<S> {
    /// Follows the log until its last row is this instance's `lead` row.
    ///
    /// # Errors
    /// [`Trouble::Retired`]. Every other trouble is reported and waited out.
    pub(super) async fn follow(&mut self) -> Result<(), Trouble> {
        let mut standby = Standby {
            silence: Stopwatch::start(),
            claim: None,
            claim_failure: None,
        };
        loop {
            let trouble = self.look(&mut standby).await.err();
            match &trouble {
                None if standby.claim.as_ref() == Some(self.tail.last()) => {
                    self.instance.set_trouble(None);
                    return Ok(());
                }
                Some(Trouble::Retired) => return Err(Trouble::Retired),
                // The leader may have had the same trouble, and gets its time again.
                Some(Trouble::Unavailable(_) | Trouble::Refilling | Trouble::Ahead) => {
                    standby.silence = Stopwatch::start();
                }
                _ => {}
            }
            // With these, each look reads the same rows or the same snapshot again.
            let is_stuck = matches!(trouble, Some(Trouble::NeedsUpgrade | Trouble::Unusable(_)));
            let trouble = trouble.or_else(|| standby.claim_failure.clone());
            self.instance.set_trouble(trouble);
            sleep(if is_stuck { BEAT } else { POLL }).await;
        }
    }

    async fn look(&mut self, standby: &mut Standby) -> Result<(), Trouble> {
        let asked = Stopwatch::start();
        let has_grown = self.catch_up().await?;
        // Another claim proves nothing: it may be visible while it waits for a replica.
        if has_grown && self.tail.last().kind != Kind::LEAD {
            standby.claim_failure = None;
        }
        // A slow read may have missed rows, and so may a process that was paused.
        if has_grown || asked.elapsed() > self.instance.0.log.election_timeout {
            standby.silence = Stopwatch::start();
        }
        let last = self.tail.last();
        if standby.claim.as_ref() == Some(last) || !self.is_due(standby.silence)? {
            return Ok(());
        }
        self.instance.nobody_is_ahead(last.last_index())?;
        let claim = standby.claim.insert(last.then_lead(&self.instance.0.own));
        // Only the leader knows whether a new server has every row that was acknowledged.
        let how = Append::OnSameServer;
        #[cfg(feature = "planted-bugs")]
        let how = if planted::is(Bug::AnyServer) {
            Append::OnAnyServer
        } else {
            how
        };
        let claimed = self.try_append(claim.clone(), how).await;
        standby.claim_failure = claimed.clone().err();
        if claimed? {
            return Ok(());
        }
        if self.catch_up().await? {
            standby.silence = Stopwatch::start();
            return Ok(());
        }
        self.after_failover(standby).await
    }

    /// Whether it is time to try to take over.
    fn is_due(&self, silence: Stopwatch) -> Result<bool, Trouble> {
        let (shared, last, silence) = (&self.instance.0, self.tail.last(), silence.elapsed());
        let is_invited = match last.kind {
            Kind::RESIGN => body::<Resign>(last)?
                .successor
                .is_none_or(|id| id == shared.own.id),
            Kind::RESTORED => return Err(Trouble::Restoring),
            Kind::RECOVERED if silence < shared.config.pause_after_loss => {
                return Err(Trouble::Pausing);
            }
            Kind::RECOVERED => true,
            _ => false,
        };
        let is_due = is_invited || silence >= shared.log.election_timeout;
        Ok(is_due && !self.instance.state().is_leaving)
    }

    /// Handles a takeover that failed because another server took the last row.
    async fn after_failover(&mut self, standby: &mut Standby) -> Result<(), Trouble> {
        let shared = &self.instance.0;
        let has_waited = standby.silence.elapsed() >= shared.log.scaled(AWAIT_REFILL);
        let must_wait =
            shared.config.after_failover == AfterFailover::Wait || self.instance.state().must_wait;
        if must_wait || !has_waited {
            return Err(Trouble::NeedsRecovery);
        }
        let row = self.tail.last().then_recovered(&Recovered {
            wall_ms: (shared.config.wall_ms)(),
            by: shared.own.name.clone(),
            reason: "the database server changed, and store_failover is continue".to_owned(),
        });
        standby.silence = Stopwatch::start();
        self.try_append(row, Append::OnAnyServer).await.map(drop)
    }

    /// Sends a row once, and applies it if that inserted it.
    pub(super) async fn try_append(&mut self, row: Row, how: Append) -> Result<bool, Trouble> {
        let after = self.tail.last().link();
        let append = self
            .database
            .with(&row, |db, row| db.append(after, row, how));
        let is_inserted = append.await?;
        if is_inserted {
            self.apply(row).await?;
        }
        Ok(is_inserted)
    }
}
