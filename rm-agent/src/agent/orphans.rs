//! Finds orphans: prepared XA transactions that no phase-two order will ever finish.
//!
//! The coordinator's order finishes a prepared transaction whose global transaction is still open.
//! If the global transaction has ended or was never begun, the prepared transaction is an orphan
//! and its outcome is unknown. The agent reports it and never touches it.

use std::{
    collections::{BTreeSet, HashMap},
    sync::atomic::Ordering,
};

use accede_proto::{Xid, v1::ended::State};

use super::{database::PreparedTransactions, resource::Resource};
use crate::limits::PREPARED_WARN_PERCENT;

/// The prepared transactions that seem to have outlived their global transactions, remembered from
/// one periodic check to the next.
#[derive(Debug, Default)]
pub(super) struct PreparedOrphans {
    /// Prepared transactions whose global transaction had ended or was unknown at the previous
    /// check. A branch may finish between the database query and the coordinator's response, so one
    /// check proves nothing.
    suspects: BTreeSet<String>,
    /// The names of the abandoned prepared transactions that were already logged.
    reported: BTreeSet<String>,
}

impl PreparedOrphans {
    /// Updates the counters from the prepared transactions in `found`, and logs those that have
    /// outlived their global transactions. `states` holds the coordinator's state for the global
    /// transactions in `found.old`.
    pub(super) fn conclude(
        &mut self,
        resource: &Resource,
        found: &PreparedTransactions,
        states: &HashMap<Xid, State>,
    ) {
        let counters = &resource.counters;
        let oldest = u64::try_from(found.oldest.as_millis()).unwrap_or(u64::MAX);
        counters.prepared.store(found.ours, Ordering::Relaxed);
        counters.prepared_oldest_ms.store(oldest, Ordering::Relaxed);
        if is_nearly_full(found) {
            tracing::warn!(
                resource = %resource.name,
                used = found.used,
                max_prepared_transactions = found.most,
                "the database is close to its limit of prepared transactions, at which it \
                 refuses XA branches: raise max_prepared_transactions and restart the server, \
                 and check pg_prepared_xacts for abandoned transactions"
            );
        }
        let mut suspects = BTreeSet::new();
        let mut confirmed = BTreeSet::new();
        for transaction in &found.old {
            let state = match states.get(&transaction.xid) {
                Some(State::Ended) => "has ended",
                Some(State::NeverBegun) => "was never begun",
                _ => continue,
            };
            suspects.insert(transaction.name.clone());
            if !self.suspects.contains(&transaction.name) {
                continue;
            }
            confirmed.insert(transaction.name.clone());
            if !self.reported.contains(&transaction.name) {
                tracing::error!(
                    xid = %transaction.xid,
                    branch = transaction.branch,
                    resource = %resource.name,
                    age = ?transaction.age,
                    name = %transaction.name,
                    "OrphanPrepared: a branch is prepared, but its transaction {state}, so \
                     the database or the coordinator went back in time. The branch keeps its \
                     locks. Find out how the transaction ended, and manually commit or roll \
                     back the prepared transaction with this name"
                );
            }
        }
        counters
            .orphan_prepared
            .store(confirmed.len() as u64, Ordering::Relaxed);
        let orphans = found.old.iter().filter(|one| confirmed.contains(&one.name));
        resource
            .orphans
            .lock()
            .insert("OrphanPrepared", orphans.map(|one| one.xid).collect());
        self.reported = confirmed;
        self.suspects = suspects;
    }
}

fn is_nearly_full(found: &PreparedTransactions) -> bool {
    found.most > 0 && found.used * 100 > found.most * PREPARED_WARN_PERCENT
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::engine::phase_two::finish::PreparedTransaction;

    fn transaction(number: u64) -> PreparedTransaction {
        let xid = Xid::from_u64(number).expect("not zero");
        PreparedTransaction {
            xid,
            branch: Some(1),
            name: format!("accede:x:{number:016x}:1"),
            age: Duration::from_secs(3600),
        }
    }

    #[test]
    fn prepared_transaction_is_an_orphan_once_two_checks_find_its_global_transaction_ended() {
        let resource = Resource::new("stock-db");
        let mut orphans = PreparedOrphans::default();
        let found = PreparedTransactions {
            old: vec![
                transaction(1),
                transaction(2),
                transaction(3),
                transaction(4),
            ],
            ours: 9,
            oldest: Duration::from_secs(3600),
            used: 10,
            most: 100,
        };
        let states = [State::Open, State::Ended, State::NeverBegun];
        let states = (1..)
            .map(|number| Xid::from_u64(number).expect("not zero"))
            .zip(states)
            .collect();
        let counted = || resource.counters.orphan_prepared.load(Ordering::Relaxed);
        orphans.conclude(&resource, &found, &states);
        assert_eq!(counted(), 0);
        orphans.conclude(&resource, &found, &states);
        assert_eq!(counted(), 2);
        assert_eq!(resource.counters.prepared.load(Ordering::Relaxed), 9);
        let age = resource.counters.prepared_oldest_ms.load(Ordering::Relaxed);
        assert_eq!(age, 3_600_000);
        // An operator has ended the prepared transactions manually.
        orphans.conclude(&resource, &PreparedTransactions::default(), &HashMap::new());
        assert_eq!(counted(), 0);
        assert_eq!(resource.counters.prepared.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn prepared_transactions_are_nearly_full_above_80_percent_of_a_nonzero_limit() {
        let full = |used, most| {
            is_nearly_full(&PreparedTransactions {
                used,
                most,
                ..PreparedTransactions::default()
            })
        };
        assert!(!full(80, 100));
        assert!(full(81, 100));
        assert!(!full(0, 0));
    }
}
