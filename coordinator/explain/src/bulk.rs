//! Repairs stuck branches in bulk: selects them, describes the selection, and repairs each one.
//!
//! Only the branches that the operator saw and confirmed are repaired. Each gets its own repair
//! record.

pub mod messages;

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::Hash,
    time::Duration,
};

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
/// How often, and after which pause, the repaired branches are looked at while some are being tried.
const OUTCOME_POLLS: (usize, Duration) = (15, Duration::from_millis(200));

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
    /// The attempt that has left each branch stuck.
    attempts: Vec<u32>,
    /// The XID and the name of each transaction.
    pub transactions: Vec<(u64, String)>,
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
    /// How many of the repaired branches are stuck again.
    pub stuck_again: u64,
    /// How many of them have not ended yet.
    pub pending: u64,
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
    /// Selects the stuck branches of the transactions that match `filter`, up to the XID `through`. If that
    /// names a resource, the branches on others are left out.
    ///
    /// # Errors
    /// A call to the coordinator failed.
    pub async fn find(
        calls: &impl Calls,
        verb: RepairVerb,
        filter: Search,
        through: u64,
    ) -> Answer<Self> {
        let resource = &filter.resource.clone();
        let mut selection = Self {
            verb,
            ..Self::default()
        };
        let mut search = Search {
            statuses: vec![Status::Stuck.into()],
            limit: PAGE_SIZE,
            newest_first: false,
            after: 0,
            ..filter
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
            self.attempts.push(branch.attempt);
            if self
                .transactions
                .last()
                .is_none_or(|last| last.0 != summary.xid)
            {
                self.transactions.push((summary.xid, summary.name.clone()));
            }
            *self.by_resource.entry(branch.resource).or_default() += 1;
        }
    }

    /// What must still be the same when the operator has confirmed it.
    pub fn identity(&self) -> impl Hash {
        (self.verb, &self.branches, &self.attempts)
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

    /// Repairs the branches, stops at the first error, and waits a moment to see how they end.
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
        let mut repaired = repair_each(&self.branches, call).await;
        repaired.await_outcomes(calls).await;
        repaired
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
    async fn await_outcomes(&mut self, calls: &impl Calls) {
        let ((polls, pause), mut pending) = (OUTCOME_POLLS, self.branches.clone());
        for _ in 0..polls {
            for batch in std::mem::take(&mut pending).chunks(CONCURRENT_CALLS) {
                let details = join_all(batch.iter().map(|(xid, _)| calls.detail(*xid))).await;
                for (&(xid, number), detail) in batch.iter().zip(details) {
                    let is_running = match detail {
                        Ok(detail) => {
                            let branch = detail.branches.iter().find(|it| it.branch == number);
                            let status = branch.map_or("", |branch| &branch.status);
                            self.stuck_again += u64::from(status == "stuck");
                            matches!(status, "registered" | "finishing")
                        }
                        Err(refusal) => !has_moved_on(&refusal),
                    };
                    pending.extend(is_running.then_some((xid, number)));
                }
            }
            if pending.is_empty() {
                break;
            }
            tokio::time::sleep(pause).await;
        }
        self.pending = pending.len() as u64;
    }

    /// Describes the result of the repair, without a final period.
    pub fn describe(&self, verb: RepairVerb) -> String {
        let done = format!(
            "`{}` was applied to {}",
            words::verb_word(verb),
            counted(&self.branches)
        );
        let done = match self.no_longer_stuck {
            0 => done,
            count => format!("{done}, but not to {count} that had moved on meanwhile"),
        };
        let ended = self.branches.len() as u64 - self.stuck_again - self.pending;
        let outcomes = [
            (self.stuck_again, "stuck again"),
            (self.pending, "still being tried"),
            (ended, "finished"),
        ];
        let outcomes = outcomes.iter().filter(|(count, _)| *count > 0);
        match Vec::from_iter(outcomes.map(|(count, what)| format!("{count} {what}"))).join(", ") {
            outcomes if outcomes.is_empty() => done,
            outcomes => format!("{done}. Result: {outcomes}"),
        }
    }
}
