//! Periodic tasks: reports a database's message backlog to the coordinator, and purges its inbox.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use accede_proto::v1::MessagesSeen;
use tokio::time::sleep;

use super::{BoxError, Coordinator, coordinator::attached};
use crate::{
    agent::{
        limits::{BACKLOG_REPORT_INTERVAL, INBOX_PURGE_INTERVAL, INBOX_RETENTION},
        resource::Resource,
    },
    clock,
    engine::tables::messages::MessageTables,
};

pub(super) async fn run(
    resource: Arc<Resource>,
    tables: Arc<dyn MessageTables>,
    coordinator: Coordinator,
) {
    // Delay the first purge of the inbox: after a long downtime, its old rows are still needed to
    // recognize the duplicates that arrive first.
    let mut forget_at = clock::now() + INBOX_PURGE_INTERVAL;
    loop {
        sleep(BACKLOG_REPORT_INTERVAL).await;
        attached(&resource).await;
        match report(&resource, &*tables, &coordinator).await {
            Ok(oldest) if forget_at <= clock::now() => {
                // Any message that is still waiting somewhere may be a duplicate, so extend the
                // inbox's retention by the age of the oldest waiting message.
                if let Err(reason) = tables.forget_received(INBOX_RETENTION + oldest).await {
                    tracing::warn!(resource = %resource.name, %reason, "could not delete old rows of accede_inbox");
                }
                forget_at = clock::now() + INBOX_PURGE_INTERVAL;
            }
            Ok(_) => {}
            Err(reason) => {
                tracing::debug!(resource = %resource.name, %reason, "could not report the message backlog")
            }
        }
    }
}

async fn report(
    database: &Resource,
    tables: &dyn MessageTables,
    coordinator: &Coordinator,
) -> Result<Duration, BoxError> {
    let (unsent, unsent_for) = tables
        .backlog("accede_outbox", BACKLOG_REPORT_INTERVAL)
        .await?;
    let (parked, parked_for) = tables.backlog("accede_parked", Duration::ZERO).await?;
    let seen = MessagesSeen {
        database: database.name.to_string(),
        needs_relay: database.needs_relay.load(Ordering::Relaxed),
        silent_ms: 0,
        unsent,
        parked,
        oldest_ms: unsent_for.max(parked_for).as_millis() as u64,
    };
    Ok(coordinator.report(seen).await?)
}
