//! Finds the session that blocks an undo.

use std::collections::HashMap;

use accede_proto::{Xid, v1::DatabaseSession};
use futures_util::future::BoxFuture;
use sqlx::Postgres;

use super::{super::proxied::waits::snapshot, AtPool};
use crate::engine::phase_two::undo_wait::{Shown, ShowsBlockers, UNKNOWN_BLOCKER, session_name};

impl ShowsBlockers for Postgres {
    fn wait_of(pool: &AtPool, xid: Xid, session: i64) -> BoxFuture<'_, Option<Shown>> {
        Box::pin(async move {
            // The snapshot uses prepared statements.
            if pool.is_behind_pooler() {
                return None;
            }
            let backends = HashMap::from([(session, xid)]);
            let all = snapshot::take(pool, &backends).await.ok()?;
            let is_undo = |one: &&DatabaseSession| i64::from(one.pid) == session;
            let undo = all
                .iter()
                .find(is_undo)
                .filter(|undo| !undo.lock.is_empty())?;
            let blocker = all.iter().find(|one| undo.blocked_by.contains(&one.id));
            Some(Shown {
                lock: Some(undo.lock.clone()),
                blocker: blocker.map_or_else(|| UNKNOWN_BLOCKER.to_owned(), name),
            })
        })
    }
}

fn name(session: &DatabaseSession) -> String {
    if session.pid == 0 {
        return format!("the prepared transaction {:?}", session.application);
    }
    let xid = Xid::from_u64(session.xid).map(|xid| xid.to_string());
    let facts = [
        ("transaction ", xid.as_deref().unwrap_or_default()),
        ("role ", &*session.role),
        ("application ", &*session.application),
        ("from ", &*session.address),
        ("", &*session.state),
    ];
    session_name(session.pid, &facts)
}
