//! Marks a held session with its XID.
//!
//! The mark is a pair of shared advisory locks, one for each half of the XID. Unlike settings and
//! statement texts, locks are visible to every role, and a prepared transaction keeps them.

/// The first keys of the two locks: `acXH` and `acXL` in ASCII.
pub(super) const HIGH: i64 = 0x6163_5848;
pub(super) const LOW: i64 = 0x6163_584c;

/// An SQL condition on an unqualified row of `pg_locks`: it is one of the locks that [`MARK`] takes.
pub const IS_MARK: &str =
    "(locktype = 'advisory' AND objsubid = 2 AND classid IN (1633900616, 1633900620))";

/// A SELECT that marks the open transaction as a branch of the XID `$1`, given as a signed number.
pub const MARK: &str = "SELECT pg_catalog.pg_advisory_xact_lock_shared(1633900616, ($1::int8 >> 32)::int4), \
    pg_catalog.pg_advisory_xact_lock_shared(1633900620, $1::int8::bit(32)::int4)";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_name_the_keys_of_both_locks() {
        assert!(IS_MARK.contains(&format!("({HIGH}, {LOW})")));
        assert!(MARK.contains(&format!("({HIGH}, ")) && MARK.contains(&format!("({LOW}, ")));
    }
}
