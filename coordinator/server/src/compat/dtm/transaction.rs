//! Presents a transaction in the form that DTM clients expect.

use accede_core::{
    Decision, Resource, RollBackReason, Step, Transaction, Xid, limits::MAX_NAME_BYTES,
};
use accede_dtm::{
    Error, Kind, Target,
    kept::{Branch, Options},
    wire::workflow,
};
use prost::Message as _;

use super::Result;
use crate::wire::convert;

pub(crate) struct DtmTransaction<'a> {
    pub(super) transaction: &'a Transaction,
    pub(crate) gid: &'a str,
    pub(crate) kind: Kind,
}

/// The name of a transaction. Its kind is read from there.
pub(super) fn name(kind: Kind, gid: &str) -> String {
    convert::truncate(format!("dtm {} {gid}", kind.as_str()), MAX_NAME_BYTES)
}

/// The name of a branch's resource, which outlives its payload: its URL or op, and DTM's id.
pub(super) fn resource(branch: &Branch) -> Resource {
    let what = if branch.forward.is_empty() {
        &branch.op
    } else {
        Target::shown(&branch.forward)
    };
    format!("{what}#{}", branch.id).into()
}

impl<'a> DtmTransaction<'a> {
    pub(crate) fn of(transaction: &'a Transaction) -> Option<Self> {
        let gid = &transaction.keyed()?.key;
        let rest = transaction.name().strip_prefix("dtm ")?;
        Some(Self {
            transaction,
            gid,
            kind: rest.split(' ').next()?.parse().ok()?,
        })
    }

    /// `None` once it has ended.
    pub(crate) fn options(&self) -> Option<Options> {
        let kept = &self.transaction.keyed()?.options;
        Options::decode(&kept[..]).ok().filter(|_| !kept.is_empty())
    }

    /// Of a prepared message or a workflow.
    pub(super) fn question(&self) -> Option<&'a Step> {
        self.transaction
            .saga()
            .filter(|_| self.kind != Kind::Saga)?
            .steps()
            .first()
    }

    /// What its submit has brought: the result of a workflow, the delay of a message.
    pub(crate) fn result(&self) -> &'a [u8] {
        self.question().and_then(Step::result).unwrap_or_default()
    }

    pub(super) fn is_stopped(&self) -> bool {
        let last = self.transaction.repairs().last();
        last.is_some_and(|repair| repair.reason == super::query::FORCE_STOP)
    }

    pub(super) fn status(&self) -> &'static str {
        // A workflow has done everything before it tells of its end.
        let has_ended = self.transaction.status().has_ended() || self.kind == Kind::Workflow;
        match self.transaction.decision() {
            _ if self.is_stopped() => "failed",
            None if self.kind == Kind::Saga => "submitted",
            None => "prepared",
            Some(Decision::Commit) if has_ended => "succeed",
            Some(Decision::Commit) => "submitted",
            Some(Decision::RollBack) if has_ended || self.kind == Kind::Message => "failed",
            Some(Decision::RollBack) => "aborting",
        }
    }

    fn rollback_reason(&self) -> String {
        match self.transaction.reason() {
            Some(RollBackReason::TimedOut) => "its timeout_to_fail has passed".to_owned(),
            other => other
                .map(|reason| convert::reason(reason).detail)
                .unwrap_or_default(),
        }
    }

    pub(super) fn summary(&self) -> workflow::Transaction {
        let result = if self.kind == Kind::Workflow {
            self.result()
        } else {
            &[]
        };
        workflow::Transaction::new(self.gid, self.status(), self.rollback_reason(), result)
    }

    /// For the text of an error.
    pub(super) fn describe(&self) -> String {
        let (xid, reason) = (self.transaction.xid(), self.rollback_reason());
        let colon = if reason.is_empty() { "" } else { ": " };
        format!(
            "gid {} has the status {} (see `accede tx why {xid}`){colon}{reason}",
            self.gid,
            self.status()
        )
    }

    /// Refuses a request that has this gid but means another transaction.
    pub(super) fn is_same(&self, kind: Kind, content: Option<u64>) -> Result<Xid> {
        let own = self.transaction.keyed().map(|keyed| keyed.content);
        if kind == self.kind && content.is_none_or(|content| own == Some(content)) {
            return Ok(self.transaction.xid());
        }
        let (gid, kind) = (self.gid, self.kind.as_str());
        Err(Error::Invalid(format!(
            "gid {gid} belongs to a {kind} with different steps; give each transaction its own gid"
        )))
    }
}
