//! The proof that a request's sender belongs to the transaction that it names.
//!
//! An XID is little more than the time, so anyone can guess one. Its proof is a keyed hash, which
//! only the coordinator and the clients that it admits can compute.

use std::fmt;

use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;

use crate::Xid;

/// The HTTP header and gRPC metadata key that carries the proof of an [`Xid`].
pub const PROOF_HEADER: &str = "x-accede-proof";

const PROOF_BYTES: usize = 16;

/// The secret from which a cluster's proofs are made.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct ProofKey(pub [u8; 32]);

impl ProofKey {
    /// Parses the wire form. Returns `None` if it has the wrong length.
    #[must_use]
    pub fn from_wire(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    /// Returns the proof of an XID, as 32 hex digits.
    #[must_use]
    pub fn prove(&self, xid: Xid) -> String {
        hex::encode(&self.hash(xid).finalize().into_bytes()[..PROOF_BYTES])
    }

    /// Whether one of a header's values, which are separated by commas, is the proof of this XID.
    /// The comparison takes constant time.
    #[must_use]
    pub fn accepts(&self, xid: Xid, header: &str) -> bool {
        header.split(',').any(|value| {
            let mut proof = [0; PROOF_BYTES];
            hex::decode_to_slice(value.trim(), &mut proof).is_ok()
                && self.hash(xid).verify_truncated_left(&proof).is_ok()
        })
    }

    fn hash(&self, xid: Xid) -> Hmac<Sha256> {
        let hash = Hmac::<Sha256>::new_from_slice(&self.0).expect("HMAC takes a key of any length");
        hash.chain_update(xid.to_string())
    }
}

/// Leaves out the secret.
impl fmt::Debug for ProofKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ProofKey")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: ProofKey = ProofKey([7; 32]);
    /// Computed with Python's `hmac`.
    const PROOF: &str = "205a23adedb8663fb9275052753dd4fd";

    fn xid() -> Xid {
        "000c1f40a2e00001".parse().expect("an XID")
    }

    #[test]
    fn proof_is_the_documented_hash() {
        assert_eq!(KEY.prove(xid()), PROOF);
    }

    #[test]
    fn only_the_whole_proof_of_the_same_xid_and_key_is_accepted() {
        assert!(KEY.accepts(xid(), PROOF));
        assert!(KEY.accepts(xid(), &format!("other, {PROOF}")));
        for wrong in ["", ",", &PROOF[..2], &PROOF[..30], &format!("{PROOF}00")] {
            assert!(!KEY.accepts(xid(), wrong), "{wrong}");
        }
        let next = Xid::from_u64(xid().as_u64() + 1).expect("an XID");
        assert!(!KEY.accepts(next, PROOF));
        assert!(!ProofKey([8; 32]).accepts(xid(), PROOF));
    }
}
