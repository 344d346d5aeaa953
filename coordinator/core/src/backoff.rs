//! Capped exponential backoff with deterministic jitter.

use crate::{
    id::{BranchId, Xid},
    limits::{BACKOFF_CAP_MS, BACKOFF_FIRST_MS},
};

/// Returns the delay in milliseconds after a branch's `failures`th consecutive failure (from 1). It
/// lies between half and all of the exponential delay, so that branches that failed together do not
/// retry together.
pub(crate) fn delay_ms(xid: Xid, branch: BranchId, failures: u32) -> u64 {
    let doublings = failures.saturating_sub(1).min(16);
    let full = (BACKOFF_FIRST_MS << doublings).min(BACKOFF_CAP_MS);
    let half = full / 2;
    half + mix(xid.get() ^ (u64::from(branch.0) << 32) ^ u64::from(failures)) % (half + 1)
}

/// The finalizer of SplitMix64 (Steele, Lea and Flood, 2014).
fn mix(mut x: u64) -> u64 {
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_up_to_the_cap_with_bounded_jitter() {
        let xid = Xid::new(77).expect("not zero");
        let mut full = BACKOFF_FIRST_MS;
        for failures in 1..40 {
            let delay = delay_ms(xid, BranchId(1), failures);
            assert!(
                (full / 2..=full).contains(&delay),
                "{failures}: {delay} of {full}"
            );
            full = (full * 2).min(BACKOFF_CAP_MS);
        }
    }

    #[test]
    fn branches_that_fail_together_get_different_delays() {
        let xid = Xid::new(77).expect("not zero");
        let delays: alloc::collections::BTreeSet<_> =
            (1..50).map(|b| delay_ms(xid, BranchId(b), 8)).collect();
        assert!(delays.len() > 40);
    }
}
