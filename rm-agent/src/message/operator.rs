//! The messages in a database, for operators who have only its URL.

use accede_proto::v1::{ListMessagesRequest, ListMessagesResponse, WaitingMessage};
use sqlx::{MySql, Postgres, Sqlite};

use crate::{
    agent::adopt::unattached,
    error::Error,
    schema::{Kind, kind},
    store::tables::messages::operator::{Repair, list, mend},
};

/// Messages that the database at this URL holds: those that are not sent, then those that are parked.
/// In place of a message's id, the number of a row of `accede_outbox` may be asked for.
///
/// # Errors
/// When the scheme is unknown, or the database cannot be reached or has no table for messages.
pub async fn waiting(
    url: &str,
    wanted: &ListMessagesRequest,
) -> Result<ListMessagesResponse, Error> {
    match kind(url)? {
        Kind::Postgres => list(&unattached::<Postgres>(url)?, wanted).await,
        Kind::MariaDb => list(&unattached::<MySql>(url)?, wanted).await,
        Kind::Sqlite => list(&unattached::<Sqlite>(url)?, wanted).await,
    }
}

/// Repairs a message that [`waiting`] has found by its id.
///
/// # Errors
/// As [`waiting`].
pub async fn repair(url: &str, found: &WaitingMessage, repair: &Repair) -> Result<(), Error> {
    let repaired = match kind(url)? {
        Kind::Postgres => mend(&unattached::<Postgres>(url)?, found, repair).await,
        Kind::MariaDb => mend(&unattached::<MySql>(url)?, found, repair).await,
        Kind::Sqlite => mend(&unattached::<Sqlite>(url)?, found, repair).await,
    };
    repaired.map_err(Error::database("repairing the message"))
}
