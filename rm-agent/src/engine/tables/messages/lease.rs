//! The tables `accede_relay` and `accede_reader`, which record the agent that sends messages and
//! the agent that reads each broker subscription. They are only an optimization: two concurrent
//! agents cause duplicates and nothing worse.

use std::time::Duration;

use async_trait::async_trait;
use uuid::Uuid;

use super::{DbResult, finds};
use crate::engine::{pool::AtPool, tables::own_tables::OwnTables};

/// An agent that wants the lease to be the database's relay, or the reader of a subscription.
#[derive(Clone, Debug)]
pub(crate) struct LeaseCandidate {
    owner: Uuid,
    /// The agent's name, as shown to operators.
    name: String,
    /// The subscription that the agent wants to read, or `None` for the relay's lease.
    subscription: Option<String>,
}

impl LeaseCandidate {
    pub(crate) fn new(name: &str, subscription: Option<&str>) -> Self {
        Self {
            owner: Uuid::new_v4(),
            name: name.to_owned(),
            subscription: subscription.map(str::to_owned),
        }
    }
}

#[async_trait]
pub(crate) trait Leases {
    /// Acquires or renews a lease for `term`, by the database's clock. Returns false if another
    /// agent holds it.
    async fn try_acquire_lease(&self, candidate: &LeaseCandidate, term: Duration)
    -> DbResult<bool>;
}

#[async_trait]
impl<DB: OwnTables> Leases for AtPool<DB> {
    async fn try_acquire_lease(
        &self,
        candidate: &LeaseCandidate,
        term: Duration,
    ) -> DbResult<bool> {
        let (owner, name) = (candidate.owner, DB::text(&candidate.name));
        let (now, until) = (DB::NOW, DB::after(term));
        let (table, row, make) = match candidate.subscription.as_deref().map(DB::text) {
            None => ("accede_relay", "only_row".to_owned(), String::new()),
            Some(subscription) => {
                let make = format!(
                    "INSERT INTO accede_reader (subscription, until) VALUES ({subscription}, {now}) {}; ",
                    DB::unless_taken("until")
                );
                (
                    "accede_reader",
                    format!("subscription = {subscription}"),
                    make,
                )
            }
        };
        let take = format!(
            "{make}UPDATE {table} SET owner = '{owner}', name = {name}, until = {until} \
             WHERE {row} AND (owner = '{owner}' OR until <= {now})",
        );
        DB::finish(self, take).await?;
        finds(
            self,
            format!("SELECT 1 FROM {table} WHERE owner = '{owner}' AND until > {now}"),
        )
        .await
    }
}
