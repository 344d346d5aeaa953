//! Lets operators list and repair the messages in a database, given only its URL.

use accede_proto::v1::{ListMessagesRequest, ListMessagesResponse, WaitingMessage};
use sqlx::{MySql, Sqlite};

use crate::{
    agent::adopt::{unattached, unattached_postgres},
    engine::{
        AtPool,
        schema::{Kind, kind},
        tables::{
            messages::{
                inbox::InboxTables,
                operator::{Repair, list, repair_messages},
            },
            own_tables::answered,
        },
    },
    error::Error,
};

/// Lists the messages in the database at this URL: first the unsent ones, then the parked ones. A
/// row number in `accede_outbox` is accepted instead of a message ID.
///
/// # Errors
/// If the scheme is unknown, or the database is unreachable or has no message tables.
pub async fn waiting(
    url: &str,
    wanted: &ListMessagesRequest,
) -> Result<ListMessagesResponse, Error> {
    match kind(url)? {
        Kind::Postgres => list(&unattached_postgres(url)?, wanted).await,
        Kind::MariaDb => list(&unattached::<MySql>(url)?, wanted).await,
        Kind::Sqlite => list(&unattached::<Sqlite>(url)?, wanted).await,
    }
}

/// Repairs a message that [`waiting`] has found by its ID.
///
/// # Errors
/// The same as [`waiting`].
pub async fn repair(url: &str, found: &WaitingMessage, repair: &Repair) -> Result<(), Error> {
    repair_all(url, std::slice::from_ref(found), repair).await.1
}

/// Repairs messages that [`waiting`] has found, and stops at the first error. Returns how many were
/// repaired, and that error. To compensate a message, find it by its ID, which returns its body.
pub async fn repair_all(
    url: &str,
    found: &[WaitingMessage],
    repair: &Repair,
) -> (usize, Result<(), Error>) {
    let mut done = 0;
    let all = async {
        match kind(url)? {
            Kind::Postgres => each(&unattached_postgres(url)?, found, repair, &mut done).await,
            Kind::MariaDb => each(&unattached::<MySql>(url)?, found, repair, &mut done).await,
            Kind::Sqlite => each(&unattached::<Sqlite>(url)?, found, repair, &mut done).await,
        }
    };
    let ended = all.await;
    (done, ended)
}

async fn each<DB: InboxTables>(
    pool: &AtPool<DB>,
    found: &[WaitingMessage],
    repair: &Repair,
    done: &mut usize,
) -> Result<(), Error> {
    for message in found {
        let repaired = answered(Box::pin(repair_messages(pool, message, repair))).await;
        repaired.map_err(Error::database("repairing the message"))?;
        *done += 1;
    }
    Ok(())
}
