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

/// Builds the name of a transaction, which also stores its DTM kind.
pub(super) fn name(kind: Kind, gid: &str) -> String {
    convert::truncate(format!("dtm {} {gid}", kind.as_str()), MAX_NAME_BYTES)
}

/// Builds the resource name of a branch from its URL or operation and DTM's branch id. The name is
/// still available after the payload has been dropped.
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

    /// The transaction's options, or `None` once it has ended.
    pub(crate) fn options(&self) -> Option<Options> {
        let kept = &self.transaction.keyed()?.options;
        Options::decode(&kept[..]).ok().filter(|_| !kept.is_empty())
    }

    /// The check-back step of a prepared message, or the resume step of a workflow.
    pub(super) fn question(&self) -> Option<&'a Step> {
        self.transaction
            .saga()
            .filter(|_| self.kind != Kind::Saga)?
            .steps()
            .first()
    }

    /// The data from the submit request: the result of a workflow, or the delay of a message.
    pub(crate) fn result(&self) -> &'a [u8] {
        self.question().and_then(Step::result).unwrap_or_default()
    }

    pub(super) fn is_stopped(&self) -> bool {
        let last = self.transaction.repairs().last();
        last.is_some_and(|repair| repair.reason == super::query::FORCE_STOP)
    }

    pub(super) fn status(&self) -> &'static str {
        // A DTM workflow submits its outcome only after it has run all its steps, so it counts as
        // ended as soon as it is decided.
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

    /// Describes the transaction's status for an error message.
    pub(super) fn describe(&self) -> String {
        let (xid, reason) = (self.transaction.xid(), self.rollback_reason());
        let colon = if reason.is_empty() { "" } else { ": " };
        format!(
            "gid {} has the status {} (see `accede tx why {xid}`){colon}{reason}",
            self.gid,
            self.status()
        )
    }

    /// Returns the XID, or refuses a request that reuses this gid for a different transaction.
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
