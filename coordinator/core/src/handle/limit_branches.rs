//! Sets the limit on branches per transaction. It is in the log so that all replicas refuse the same
//! branches.

use crate::{
    handle::Context,
    limits::{MAX_BRANCH_LIMIT, MAX_BRANCHES, MAX_REQUESTS},
    reply::{Rejection, Reply},
    state::State,
    transaction::Transaction,
};

impl Context<'_> {
    pub(crate) fn limit_branches(&mut self, max_count: u32) -> Reply {
        self.state.max_branches = Some(max_count.min(MAX_BRANCH_LIMIT));
        Reply::Ok
    }
}

/// How many branches a transaction can have.
#[derive(Clone, Copy)]
pub(super) struct BranchLimit(usize);

impl State {
    pub(super) fn branch_limit(&self) -> BranchLimit {
        BranchLimit(
            self.max_branches
                .map_or(MAX_BRANCHES, |max_count| max_count as usize),
        )
    }
}

impl BranchLimit {
    /// Checks that `more` branches can join. Saga steps that have not started count as branches.
    pub(super) fn admits(self, transaction: &Transaction, more: usize) -> Result<(), Rejection> {
        let unstarted = transaction.saga().map_or(0, crate::saga::Saga::unstarted);
        let limit = self.0 as u64;
        (transaction.branches.len() + unstarted + more <= self.0)
            .then_some(())
            .ok_or(Rejection::TooManyBranches { limit })
    }

    /// Returns the maximum number of requests remembered per transaction if `transaction` has
    /// reached it, or else `None`.
    pub(super) fn requests_reached(self, transaction: &Transaction) -> Option<u64> {
        let max_count = self.0 * (MAX_REQUESTS / MAX_BRANCHES);
        (transaction.requests.len() >= max_count).then_some(max_count as u64)
    }
}
