//! Gives the cluster the secret from which the proofs of its XIDs are made.

use crate::{handle::Context, reply::Reply, state::State};

impl Context<'_> {
    /// The first key stays, because clients keep it, and open transactions rely on it.
    pub(crate) fn set_proof_key(&mut self, key: [u8; 32]) -> Reply {
        self.state.proof_key.get_or_insert(key);
        Reply::Ok
    }
}

impl State {
    /// Returns the key for proofs, which a leader sets in its first entry.
    #[must_use]
    pub fn proof_key(&self) -> Option<[u8; 32]> {
        self.proof_key
    }
}
