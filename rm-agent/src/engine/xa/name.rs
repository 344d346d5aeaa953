//! The naming scheme for prepared transactions.

use accede_proto::Xid;
use uuid::Uuid;

use crate::{
    engine::phase_two::finish::{BranchKey, Meta},
    error::Error,
};

/// The prefix of all names of prepared transactions, in every cluster.
const NAMESPACE: &str = "accede";

/// The prefix of a cluster's prepared transactions. It contains the cluster id, so that clusters
/// that share a server never touch each other's transactions.
///
/// # Errors
/// [`Error::Configuration`] if no agent has bound the database to its cluster yet.
pub(crate) fn prefix(resource: &str, meta: &Meta) -> Result<String, Error> {
    let cluster: Uuid = meta.cluster_id.ok_or_else(|| {
        Error::Configuration(format!(
            "the database of {resource} is not bound to a cluster yet, so its prepared \
             transactions cannot be named: start an agent for it that can reach the \
             coordinator"
        ))
    })?;
    Ok(format!("{NAMESPACE}:{}:", cluster.simple()))
}

/// The part of a prepared transaction's name that identifies the global transaction: 56 bytes of
/// letters, digits and colons.
pub(crate) fn of_transaction(prefix: &str, xid: Xid) -> String {
    format!("{prefix}{:016x}", xid.as_u64())
}

/// Parses the XID from the part of a prepared transaction's name that identifies the global
/// transaction.
pub(crate) fn transaction_of(prefix: &str, name: &str) -> Option<Xid> {
    let digits = name.strip_prefix(prefix)?;
    let xid = Xid::from_u64(u64::from_str_radix(digits, 16).ok()?)?;
    (of_transaction(prefix, xid) == name).then_some(xid)
}

/// The full name of a branch's prepared transaction, as a single string.
pub(crate) fn of_branch(prefix: &str, key: BranchKey) -> String {
    format!("{}:{}", of_transaction(prefix, key.xid), key.branch)
}

/// Parses the full name of a prepared transaction, or returns `None` if it is not a branch of this
/// cluster.
pub(crate) fn branch_of(prefix: &str, name: &str) -> Option<BranchKey> {
    let (transaction, branch) = name.rsplit_once(':')?;
    let key = BranchKey {
        xid: transaction_of(prefix, transaction)?,
        branch: branch.parse().ok()?,
    };
    (of_branch(prefix, key) == name).then_some(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn branch_names_round_trip_and_foreign_names_are_rejected() {
        let xid = Xid::from_u64(0x1234_5678_9abc).expect("not zero");
        let key = BranchKey { xid, branch: 7 };
        let name = of_branch("accede:00ff:", key);
        assert_eq!(name, "accede:00ff:0000123456789abc:7");
        assert_eq!(branch_of("accede:00ff:", &name), Some(key));
        for other in [
            "accede:00fe:0000123456789abc:7",
            "accede:00ff:123456789abc:7",
            "accede:00ff:0000123456789ABC:7",
            "accede:00ff:0000123456789abc:+7",
            "accede:00ff:0000123456789abc:07",
            "accede:00ff:0000123456789abc",
            "accede:00ff:0000000000000000:1",
            "accede:00ff:x:1",
            "",
        ] {
            assert_eq!(branch_of("accede:00ff:", other), None, "{other}");
        }
        let name = of_transaction("accede:00ff:", xid);
        assert_eq!(transaction_of("accede:00ff:", &name), Some(xid));
        assert_eq!(transaction_of("accede:00fe:", &name), None);
    }

    #[test]
    fn name_prefix_requires_a_database_bound_to_a_cluster() {
        let mut meta = Meta {
            database_id: Uuid::nil(),
            cluster_id: None,
        };
        let error = prefix("stock-db", &meta).expect_err("no cluster");
        assert!(
            error.to_string().contains("not bound to a cluster"),
            "{error}"
        );
        meta.cluster_id = Some(Uuid::from_bytes([0xab; 16]));
        let prefix = prefix("stock-db", &meta).expect("tied");
        assert_eq!(prefix, format!("accede:{}:", "ab".repeat(16)));
        // MariaDB allows at most 64 bytes for the part of the name that identifies the global
        // transaction.
        let xid = Xid::from_u64(u64::MAX >> 1).expect("not zero");
        assert!(of_transaction(&prefix, xid).len() <= 64);
    }
}
