//! The table `accede_position`: a subscription's read position, for brokers that can lose it.

use async_trait::async_trait;

use super::{DbResult, select, text};
use crate::engine::{pool::AtPool, tables::own_tables::OwnTables};

#[async_trait]
pub(crate) trait Positions {
    /// Reads the stored position, which is in the broker's own format.
    async fn position(&self, subscription: &str) -> DbResult<Option<String>>;

    /// Durably stores the position.
    async fn store_position(&self, subscription: &str, position: &str) -> DbResult;
}

#[async_trait]
impl<DB: OwnTables> Positions for AtPool<DB> {
    async fn position(&self, subscription: &str) -> DbResult<Option<String>> {
        let query = format!(
            "SELECT offsets FROM accede_position WHERE subscription = {}",
            DB::text(subscription)
        );
        Ok(select(self, query, |row| text::<DB>(row, 0)).await?.pop())
    }

    async fn store_position(&self, subscription: &str, position: &str) -> DbResult {
        let (subscription, position) = (DB::text(subscription), DB::text(position));
        let store = format!(
            "INSERT INTO accede_position (subscription, offsets) VALUES ({subscription}, {position}) {}; \
             UPDATE accede_position SET offsets = {position} WHERE subscription = {subscription}",
            DB::unless_taken("offsets")
        );
        DB::finish(self, store).await
    }
}
