//! Rewrites a client's statement so that SKIP LOCKED passes over undecided rows.

use accede_proto::Xid;

use super::Proxied;
use crate::{error::Error, postgres::skip_locked::Records};

impl Proxied {
    /// The text to run now in place of `sql`, if it needs another.
    ///
    /// # Errors
    /// If the undo records cannot be read.
    pub async fn skipping_undecided(
        &self,
        sql: &str,
        xid: Option<Xid>,
    ) -> Result<Option<String>, Error> {
        let records = Records {
            pool: &self.pool,
            run: |query| self.read_records(query),
            has_checkpoint: self.has_checkpoint(),
        };
        let filters = records.skip_filters(sql, xid).await?;
        Ok(filters.map(|filters| filters.apply(sql)))
    }
}
