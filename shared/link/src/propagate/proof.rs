//! Proves the XID of an outgoing request, and checks the proof of an incoming one.

use accede_proto::{
    PROOF_HEADER, ProofKey, Xid,
    v1::{ProofCheck, calls_client::CallsClient},
};
use http::{HeaderMap, HeaderValue};

use super::{
    InvalidHeader,
    ask::{self, Denial},
    headers,
};
use crate::{
    context,
    session::unary::{self, Connection},
};

/// A context does not know its cluster, so a process that works with several sends a proof for each.
pub(super) fn write(headers: &mut HeaderMap, xid: Xid) {
    let proofs = Vec::from_iter(unary::proof_keys().iter().map(|key| key.prove(xid)));
    // Without a key, a proof that the request already has may still be right.
    if !proofs.is_empty() {
        let value = HeaderValue::try_from(proofs.join(","));
        headers.insert(
            PROOF_HEADER,
            value.expect("hex digits are legal in a header"),
        );
    }
}

/// A request whose proof is missing, or matches no key that this process has. Only the coordinator
/// knows whether its transaction needs one.
#[derive(Clone, Debug)]
pub struct Doubt {
    xid: Xid,
    proof: String,
}

impl Doubt {
    /// Returns `None` if the request has proved its XID, or names no valid one.
    #[must_use]
    pub fn about(headers: &HeaderMap) -> Option<Self> {
        let xid = headers::named_xid(headers).ok()??;
        // An outer layer has checked it already.
        if context::joinable().is_some_and(|outer| outer.xid() == xid) {
            return None;
        }
        let lines = headers.get_all(PROOF_HEADER).iter();
        let proof = Vec::from_iter(lines.flat_map(HeaderValue::to_str)).join(",");
        let is_proved = unary::proof_keys()
            .iter()
            .any(|key| key.accepts(xid, &proof));
        (!is_proved).then_some(Self { xid, proof })
    }

    /// Asks the coordinator.
    ///
    /// # Errors
    /// Why the request must not join the transaction.
    pub async fn settle(self) -> Result<(), InvalidHeader> {
        let xid = self.xid;
        let answer = ask::until_answered(|to| self.clone().ask(to)).await;
        answer.map_err(|denial| match denial {
            Denial::Refused(_) => {
                tracing::warn!(%xid, "refused a request without a valid proof");
                InvalidHeader::Unproved { xid }
            }
            Denial::Failed(reason) | Denial::Unanswered(reason) => {
                // The reason may name the coordinator's address, which is not for outsiders.
                tracing::warn!(%xid, reason, "cannot check a request's proof");
                InvalidHeader::Unchecked { xid, reason }
            }
        })
    }

    async fn ask(self, to: Connection) -> Result<(), Denial> {
        let check = ProofCheck {
            xid: self.xid.as_u64(),
            proof: self.proof,
        };
        let mut calls = CallsClient::new(to.channel.clone());
        let checked = calls.check_proof(to.request(check)).await?.into_inner();
        let key = ProofKey::from_wire(&checked.proof_key);
        if let Some(key) = key.filter(|key| !unary::proof_keys().contains(key)) {
            unary::learn_proof_key(key);
        }
        if checked.accepted {
            Ok(())
        } else {
            Err(Denial::Refused(String::new()))
        }
    }
}
