//! Has the agent rewrite a statement with SKIP LOCKED that the session is holding back.

use super::Relay;
use crate::sqlstate;

impl Relay<'_> {
    pub(super) async fn skip_undecided(&mut self, sql: &[u8]) {
        let (branches, xid) = (self.shared.branches(), self.session.xid());
        let rewritten = match str::from_utf8(sql) {
            Ok(sql) => branches.skipping_undecided(sql, xid).await,
            Err(_) => Ok(None),
        };
        self.session
            .rewrite(rewritten.map_err(|error| sqlstate::for_client(&error)));
    }
}
