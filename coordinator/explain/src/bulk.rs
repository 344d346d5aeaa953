//! Repairs stuck branches in bulk: selects them, describes the selection, and repairs each one.
//!
//! Only the branches that the operator saw and confirmed are repaired. Each gets its own repair
//! record.

pub mod messages;

use std::collections::{BTreeMap, BTreeSet};

use accede_proto::v1::{
    DropMessageRequest, Matches, RepairRequest, RepairVerb, Search, Status, TransactionDetail,
};
use futures_util::future::join_all;
use tonic::Code;

use crate::{escape, text, why::repairs, words};

/// Number of transactions per page of the search.
const PAGE_SIZE: u32 = 1_000;
/// Number of concurrent calls. Concurrent repairs can share log entries.
const CONCURRENT_CALLS: usize = 32;
/// Maximum number of resources that a description lists by name. The rest are only counted.
const MAX_NAMES_LISTED: usize = 10;

/// The gRPC calls to the coordinator that a bulk repair makes.
pub trait Calls: Sync {
    /// Fetches a page of matching transactions with `Insight.ListMatches`.
    fn search(&self, search: Search) -> impl Future<Output = Answer<Matches>> + Send;
    /// Fetches one transaction with `Operator.GetTransaction`.
    fn detail(&self, xid: u64) -> impl Future<Output = Answer<TransactionDetail>> + Send;
    /// Repairs a stuck branch with `Operator.Repair`.
    fn repair(&self, request: RepairRequest) -> impl Future<Output = Answer<()>> + Send;
    /// Drops a message with `Operator.DropMessage`.
    fn drop_message(&self, request: DropMessageRequest) -> impl Future<Output = Answer<()>> + Send;
}

/// The coordinator's response to a call.
pub type Answer<T> = Result<T, tonic::Status>;

/// The stuck branches that are selected for one kind of repair, such as retry or skip.
#[derive(Debug, Default)]
pub struct Selection {
    verb: RepairVerb,
    /// XIDs and branch numbers, in ascending order.
    pub branches: Vec<(u64, u32)>,
    /// The number of stuck branches that were left out because this kind of repair does not apply
    /// to them.
    pub unsuited: u64,
    by_resource: BTreeMap<String, u64>,
    effects: BTreeSet<String>,
}

/// The result of a bulk repair.
#[derive(Debug, Default)]
pub struct Repaired {
    /// The XID and branch number of each repaired branch.
    pub branches: Vec<(u64, u32)>,
    /// The number of branches that were no longer stuck.
    pub no_longer_stuck: u64,
    /// The error that ended the repair early.
    pub stopped: Option<tonic::Status>,
}

/// Returns whether a refusal means that the branch or its transaction has changed state since it
/// was listed.
fn has_moved_on(refusal: &tonic::Status) -> bool {
    matches!(refusal.code(), Code::NotFound | Code::FailedPrecondition)
}

/// Counts the distinct transactions in a sorted list of branches.
pub fn transactions(branches: &[(u64, u32)]) -> u64 {
    branches.chunk_by(|a, b| a.0 == b.0).count() as u64
}

fn counted(branches: &[(u64, u32)]) -> String {
    format!(
        "{} of {}",
        text::count(branches.len() as u64, "stuck branch"),
        text::count(transactions(branches), "transaction")
    )
}

impl Selection {
    /// Selects the stuck branches on `resource`, or on all resources if it is empty, of the
    /// transactions up to the XID `through`.
    ///
    /// # Errors
    /// A call to the coordinator failed.
    pub async fn find(
        calls: &impl Calls,
        verb: RepairVerb,
        resource: &str,
        through: u64,
    ) -> Answer<Self> {
        let mut selection = Self {
            verb,
            ..Self::default()
        };
        let mut search = Search {
            statuses: vec![Status::Stuck.into()],
            resource: resource.to_owned(),
            limit: PAGE_SIZE,
            ..Search::default()
        };
        loop {
            let page = calls.search(search.clone()).await?;
            let summaries = page.transactions.into_iter().filter_map(|one| one.summary);
            let xids: Vec<u64> = summaries
                .map(|one| one.xid)
                .filter(|xid| *xid <= through)
                .collect();
            for batch in xids.chunks(CONCURRENT_CALLS) {
                for answer in join_all(batch.iter().map(|xid| calls.detail(*xid))).await {
                    match answer {
                        Ok(detail) => selection.add(detail, resource),
                        Err(refusal) if has_moved_on(&refusal) => {}
                        Err(error) => return Err(error),
                    }
                }
            }
            if page.next == 0 {
                return Ok(selection);
            }
            search.after = page.next;
        }
    }

    fn add(&mut self, detail: TransactionDetail, resource: &str) {
        let summary = detail.summary.unwrap_or_default();
        for branch in detail.branches {
            if branch.status != "stuck" || !(resource.is_empty() || branch.resource == resource) {
                continue;
            }
            let mut offers = repairs(&summary, &branch).into_iter();
            let Some((_, effect)) = offers.find(|(verb, _)| *verb == self.verb) else {
                self.unsuited += 1;
                continue;
            };
            self.effects.insert(effect);
            self.branches.push((summary.xid, branch.branch));
            *self.by_resource.entry(branch.resource).or_default() += 1;
        }
    }

    /// Returns the lines of text that describe the selected branches to the operator for
    /// confirmation.
    pub fn describe(&self) -> Vec<String> {
        let verb = words::verb_word(self.verb);
        let mut lines = vec![if self.branches.is_empty() {
            "No stuck branch matches.".to_owned()
        } else {
            format!("`{verb}` applies to {}:", counted(&self.branches))
        }];
        lines.extend(count_by_name(&self.by_resource, "on", "other resource"));
        lines.extend(self.effects.iter().cloned());
        if self.unsuited > 0 {
            let unsuited = text::count(self.unsuited, "stuck branch");
            lines.push(format!(
                "Left out: {unsuited} that `{verb}` does not apply to."
            ));
        }
        lines
    }

    /// Repairs the branches, and stops at the first error.
    pub async fn repair(&self, calls: &impl Calls, by: &str, reason: &str) -> Repaired {
        let call = |(xid, branch)| {
            calls.repair(RepairRequest {
                xid,
                branch,
                verb: self.verb.into(),
                by: by.to_owned(),
                reason: reason.to_owned(),
            })
        };
        repair_each(&self.branches, call).await
    }
}

async fn repair_each<F: Future<Output = Answer<()>>>(
    branches: &[(u64, u32)],
    call: impl Fn((u64, u32)) -> F,
) -> Repaired {
    let mut repaired = Repaired::default();
    for batch in branches.chunks(CONCURRENT_CALLS) {
        let calls: Vec<F> = batch.iter().copied().map(&call).collect();
        for (branch, answer) in batch.iter().zip(join_all(calls).await) {
            match answer {
                Ok(()) => repaired.branches.push(*branch),
                Err(refusal) if has_moved_on(&refusal) => repaired.no_longer_stuck += 1,
                Err(error) => repaired.stopped = Some(error),
            }
        }
        if repaired.stopped.is_some() {
            break;
        }
    }
    repaired
}

/// Formats one line with a count for each of the most frequent names, and one line for all the
/// rest.
fn count_by_name(counts: &BTreeMap<String, u64>, preposition: &str, others: &str) -> Vec<String> {
    let mut counts: Vec<_> = counts.iter().collect();
    counts.sort_by(|a, b| b.1.cmp(a.1));
    let (named, rest) = counts.split_at(counts.len().min(MAX_NAMES_LISTED));
    let named = named
        .iter()
        .map(|(name, count)| format!("  {count} {preposition} {}", escape::line(name)));
    let count: u64 = rest.iter().map(|(_, count)| **count).sum();
    let rest = (count > 0).then(|| {
        format!(
            "  {count} {preposition} {}",
            text::count(rest.len() as u64, others)
        )
    });
    named.chain(rest).collect()
}

impl Repaired {
    /// Describes the result of the repair, without a final period.
    pub fn describe(&self, verb: RepairVerb) -> String {
        let done = format!(
            "`{}` was applied to {}",
            words::verb_word(verb),
            counted(&self.branches)
        );
        match self.no_longer_stuck {
            0 => done,
            count => format!("{done}, but not to {count} that had moved on meanwhile"),
        }
    }
}
