//! Seata's begin, commit, rollback and status requests.

use accede_core::{
    Action, Branch, Command, Commit, Decision, Mode, Reply, RollBack, RollBackReason, State,
    Status, Xid,
    limits::{MAX_NAME_BYTES, MAX_TIMEOUT_MS},
};
use accede_proto::v1::BeginRequest;
use accede_seata::{Client, GlobalStatus, Stored};
use tokio::time::{sleep, timeout};

use super::{Peer, machines, xid, xid_text};
use crate::{
    clock,
    limits::{SEATA_END_POLL, SEATA_END_WAIT, SEATA_GO_END_WAIT, SEATA_GO_XA_WAIT},
    telemetry::metrics::Timed,
    wire::{
        convert::{self, Checked},
        refusal,
    },
};

/// Seata's default transaction timeout.
const DEFAULT_TIMEOUT_MS: u32 = 60_000;

impl Peer {
    pub(super) async fn begin(&self, id: u32, timeout_ms: i32, name: String) -> Checked<String> {
        let transit = self.transit();
        let timeout_ms = u32::try_from(timeout_ms).ok().filter(|ms| *ms > 0);
        let timeout_ms = timeout_ms.unwrap_or(DEFAULT_TIMEOUT_MS);
        // Truncate the transaction's name, which in Seata defaults to a method signature and can be
        // long.
        let name = convert::truncate(name, MAX_NAME_BYTES);
        let is_plain = self.context.config.has_plain_seata_xids();
        let xid = if name.starts_with(machines::NAME_PREFIX) {
            self.begin_machine(name, timeout_ms, is_plain).await?
        } else {
            let request = BeginRequest {
                name,
                timeout_ms: timeout_ms.min(MAX_TIMEOUT_MS),
                parent: 0,
                // Seata passes on nothing but the XID.
                require_proof: false,
            };
            self.worker.begin(self.name(), request).await?
        };
        self.note_begin(xid, id, &transit);
        Ok(xid_text(xid.get(), is_plain))
    }

    /// Commits a transaction and returns its Seata status, or `None` if it rolls back instead.
    pub(super) async fn commit(&self, text: &str) -> Checked<Option<GlobalStatus>> {
        let (xid, asked) = (xid(text)?, clock::now());
        if self.decide(Command::Commit(Commit { xid })).await? == Decision::RollBack {
            return Ok(None);
        }
        self.await_phase_two(xid).await;
        self.context
            .metrics
            .times
            .record(Timed::Commit, clock::now() - asked);
        Ok(Some(GlobalStatus::Committed))
    }

    pub(super) async fn roll_back(&self, text: &str) -> Checked<GlobalStatus> {
        let xid = xid(text)?;
        self.decide(Command::RollBack(RollBack {
            xid,
            detail: String::new(),
        }))
        .await?;
        self.await_phase_two(xid).await;
        let state = self.context.state.read();
        if self.may_hide_timeout(&state, xid) {
            let reason = format!(
                "transaction {xid} is rolling back close to its timeout; this Seata client \
                 must receive this as an error"
            );
            return Err(refusal::invalid(reason).into());
        }
        Ok(status(&state, xid))
    }

    pub(super) async fn status(&self, text: &str) -> Checked<GlobalStatus> {
        let xid = xid(text)?;
        let read = self.context.read(move |state| status(state, xid)).await;
        Ok(read.map_err(|error| refusal::of_submit_error(&error))?)
    }

    pub(super) async fn decide(&self, command: Command) -> Checked<Decision> {
        let (xid, take) = (command.xid(), |reply| match reply {
            Reply::Decided(decision, _) => Ok(decision),
            other => Err(other),
        });
        self.context.execute_with(command, (xid, None), take).await
    }

    /// Delays the response to a commit or rollback until phase two is done, because applications
    /// read their rows right after the response. As in Seata, the wait ends when phase two is over,
    /// or as soon as an attempt fails or cannot be made. Phase two continues either way.
    async fn await_phase_two(&self, xid: Xid) {
        // No branch counts as stalled yet: whether a connected agent can run an order is known only
        // after the order has been dispatched.
        if !self.is_worth_waiting(xid, |_| false) {
            return;
        }
        let longest = match self.client() {
            Client::Go => SEATA_GO_END_WAIT,
            Client::Java(..) => SEATA_END_WAIT,
        };
        let began = clock::now();
        let is_stalled = |branch: &Branch| {
            self.context.orders.lacks_agent(xid, branch.id())
                || may_stay_silent(branch) && clock::now() - began > SEATA_GO_XA_WAIT
        };
        let held_up = async {
            sleep(SEATA_END_POLL).await;
            while self.is_worth_waiting(xid, is_stalled) {
                sleep(SEATA_END_POLL).await;
            }
        };
        tokio::select! {
            () = self.context.completions.wait(&self.context.state, xid) => {}
            _ = timeout(longest, held_up) => {}
        }
    }

    fn is_worth_waiting(&self, xid: Xid, is_stalled: impl Fn(&Branch) -> bool) -> bool {
        let state = self.context.state.read();
        let Some(transaction) = state.transaction(xid) else {
            return false;
        };
        let makes_progress = |branch: &Branch| branch.problem().is_none() && !is_stalled(branch);
        let mut unfinished = transaction.unfinished();
        if transaction.decision() == Some(Decision::Commit) {
            // On a commit, do not wait for AT branches, because their rows are committed already.
            return unfinished
                .find(|branch| branch.mode() != Mode::At)
                .is_some_and(makes_progress);
        }
        // XA branches roll back concurrently, while the other branches roll back one at a time,
        // newest first.
        let next_in_turn = transaction
            .unfinished()
            .rfind(|branch| branch.mode() != Mode::Xa);
        next_in_turn.is_some_and(makes_progress)
            || unfinished.any(|branch| branch.mode() == Mode::Xa && makes_progress(branch))
    }
}

/// Whether a rollback may get no response. `seata-go` does not respond for an XA branch whose
/// statement has failed. Its branches are recognized by the resource id that only they store.
fn may_stay_silent(branch: &Branch) -> bool {
    branch.mode() == Mode::Xa
        && branch.action() == Action::RollBack
        && !Stored::read(branch.payload()).resource.is_empty()
}

fn status(state: &State, xid: Xid) -> GlobalStatus {
    let Some(transaction) = state.transaction(xid) else {
        return GlobalStatus::Finished;
    };
    match (
        transaction.status(),
        transaction.reason() == Some(&RollBackReason::TimedOut),
    ) {
        (Status::Active | Status::Delegated, _) => GlobalStatus::Begin,
        (Status::PreCommitted | Status::Committing, _) => GlobalStatus::Committing,
        (Status::Committed, _) => GlobalStatus::Committed,
        (Status::Stuck(Decision::Commit), _) => GlobalStatus::CommitFailed,
        (Status::RollingBack, false) => GlobalStatus::Rollbacking,
        (Status::RollingBack, true) => GlobalStatus::TimeoutRollbacking,
        (Status::RolledBack, false) => GlobalStatus::Rollbacked,
        (Status::RolledBack, true) => GlobalStatus::TimeoutRollbacked,
        (Status::Stuck(Decision::RollBack), false) => GlobalStatus::RollbackFailed,
        (Status::Stuck(Decision::RollBack), true) => GlobalStatus::TimeoutRollbackFailed,
    }
}
