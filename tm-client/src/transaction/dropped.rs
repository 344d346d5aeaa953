//! Gets a prompt decision for a transaction whose guard is dropped, at whichever point that happens.

use std::sync::Arc;

use accede_link::context::{DoomWatch, part::Part};

use super::{GlobalTransaction, Unanswered, roll_back_frame};
use crate::Ended;

impl Drop for GlobalTransaction {
    fn drop(&mut self) {
        let xid = self.xid();
        self.client.inner.worker.forget(xid);
        if self.refused.get().is_some() {
            return self.ended(|| Ended::NeverBegun { xid });
        }
        let body = match std::mem::replace(&mut self.unanswered, Unanswered::Nothing) {
            Unanswered::NotAsked => return self.roll_back_dropped(),
            Unanswered::Asked(body) => Some(*body),
            Unanswered::Nothing => None,
        };
        // The hooks have already run, unless the commit or rollback future was dropped.
        self.ended(|| match self.rolled_back.clone() {
            Some(back) => Ended::RolledBack(back),
            None => self.unknown("the caller stopped waiting for the response"),
        });
        if let Some(body) = body {
            let inner = Arc::clone(&self.client.inner);
            self.in_background(async move { drop(inner.decide(xid, body).await) });
        }
    }
}

impl GlobalTransaction {
    fn roll_back_dropped(&self) {
        // If this guard is dropped in turn, as when the runtime stops, it must do nothing.
        let dropped = Self {
            client: self.client.clone(),
            part: Part::open(self.context()),
            beginning: None,
            doom: DoomWatch::new(self.xid()),
            refused: Arc::clone(&self.refused),
            unanswered: Unanswered::Nothing,
            has_conflict: false,
            rolled_back: None,
        };
        self.in_background(async move {
            let xid = dropped.xid();
            let body = roll_back_frame(
                xid,
                "the transaction was dropped without a commit or rollback",
            );
            let (told, _) = dropped.client.inner.decide(xid, body).await;
            let told = dropped.read_roll_back(told);
            dropped.ended(|| Ended::of_roll_back(xid, &told));
        });
    }

    fn in_background(&self, decide: impl Future<Output = ()> + Send + 'static) {
        let inner = &self.client.inner;
        let Ok(permit) = Arc::clone(&inner.dropped).try_acquire_owned() else {
            tracing::warn!(
                xid = %self.xid(),
                "too many dropped transactions are being decided; this one may stay open until \
                 its timeout"
            );
            return self.ended(|| self.unknown("it was dropped and will roll back at its timeout"));
        };
        inner.runtime.spawn(async move {
            decide.await;
            drop(permit);
        });
    }

    fn unknown(&self, reason: &str) -> Ended {
        let (xid, reason) = (self.xid(), reason.to_owned());
        Ended::Unknown { xid, reason }
    }
}
