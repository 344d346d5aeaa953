//! Support for connection poolers in transaction mode, such as PgBouncer, where each transaction
//! may run in a different, shared session.
//!
//! No session state is assumed to survive from one local transaction to the next:
//!
//! - A local transaction applies its own settings, in the message that begins it.
//! - Work that needs no explicit transaction is sent as one simple-protocol message, which the
//!   database runs as one transaction. The extended protocol takes two messages, and the session
//!   may change between them.
//! - The session's prepared statements are queried along with `BEGIN`, unless connections are known
//!   to keep their sessions.

use std::sync::LazyLock;

use sqlx::{Connection as _, PgConnection, postgres::PgConnectOptions};
use tokio::time::timeout;

use super::codes::is_of_other_session;
use crate::{error::Error, limits};

/// Begins a local transaction.
pub(super) const BEGIN: &str = "BEGIN";

/// The same where the pooler knows nothing of the driver's prepared statements: others have left
/// theirs under the same names. It also refuses the setting with which the driver connects, so
/// that numbers come with all their digits.
pub(super) const BEGIN_AND_DEALLOCATE: &str =
    "BEGIN; DEALLOCATE ALL; SET LOCAL extra_float_digits = 2";

/// What finishing branches relies on: first words of a local transaction, behind its `BEGIN` if it
/// has one.
pub(super) static PHASE_TWO_SETTINGS: LazyLock<String> = LazyLock::new(|| {
    let settings = [
        (
            "lock_timeout",
            limits::PHASE_TWO_LOCK_TIMEOUT.as_millis().to_string(),
        ),
        (
            "statement_timeout",
            limits::PHASE_TWO_STATEMENT_TIMEOUT.as_millis().to_string(),
        ),
        // What is reported as done must outlive a crash of the database.
        ("synchronous_commit", "on".to_owned()),
        // Plans are kept. One made while a table is nearly empty would read all of it for each
        // key, also when it has grown. Where there is no other way, a whole table counts as so
        // dear that the server would compile the plan.
        ("enable_seqscan", "off".to_owned()),
        ("jit", "off".to_owned()),
        // Text forms in undo records were written so.
        ("intervalstyle", "postgres".to_owned()),
        ("xmloption", "content".to_owned()),
        // A row that a policy hides must never be taken for one that is gone: where rows would be
        // hidden, the database then refuses the statement.
        ("row_security", "off".to_owned()),
        // The role may have set it to `required`, under which the capture refuses writes.
        ("accede.xid", "''".to_owned()),
    ];
    let settings = settings.map(|(name, value)| format!("; SET LOCAL {name} = {value}"));
    format!(
        "SET TRANSACTION ISOLATION LEVEL READ COMMITTED{}",
        settings.concat()
    )
});

/// A connection of its own, which says why there is none: a pool only says that it timed out.
///
/// # Errors
/// [`Error::Database`]; [`Error::Configuration`] if a pooler refuses what the driver asks for, or
/// local transactions.
pub(super) async fn connect(options: &PgConnectOptions) -> Result<PgConnection, Error> {
    let connecting = || Error::database("connecting to the database");
    let mut connection = match PgConnection::connect_with(options).await {
        Err(error) if error.to_string().contains("unsupported startup parameter") => {
            return Err(undeclared(&error));
        }
        connected => connected.map_err(connecting())?,
    };
    // Not in one message: that is allowed everywhere.
    for command in ["BEGIN", "ROLLBACK"] {
        match sqlx::raw_sql(command).execute(&mut connection).await {
            Err(error) if error.to_string().contains("statement pooling mode") => {
                return Err(Error::Configuration(format!(
                    "the connection pooler in front of the database uses statement pooling \
                     ({error}): switch it to transaction pooling (PgBouncer: pool_mode = \
                     transaction)"
                )));
            }
            done => done.map_err(connecting())?,
        };
    }
    Ok(connection)
}

/// Whether sessions are lent by the transaction: then two connections have the same one, or one has
/// several. `first` is new. What cannot be found out counts as no; whoever then meets another
/// session's prepared statements finds out.
///
/// # Errors
/// [`Error::Configuration`] if the pooler knows nothing of the driver's prepared statements.
pub(super) async fn shares_sessions(
    first: &mut PgConnection,
    options: &PgConnectOptions,
) -> Result<bool, Error> {
    let probe = async {
        // New as well, so that the driver gives their statements the same names.
        let mut second = PgConnection::connect_with(options).await?;
        let mut seen = [0; 4];
        for (turn, session) in seen.iter_mut().enumerate() {
            let connection = if turn % 2 == 0 {
                &mut *first
            } else {
                &mut second
            };
            let ask = sqlx::query_scalar::<_, i32>("SELECT pg_backend_pid()");
            *session = ask.fetch_one(connection).await?;
        }
        // Whether it closes well is nobody's business.
        let _ = second.close().await;
        Ok::<_, sqlx::Error>(seen)
    };
    match timeout(limits::CONNECT_PROBE, probe).await {
        Ok(Ok([a, b, again_a, again_b])) => Ok(a == b || a != again_a || b != again_b),
        Ok(Err(error)) if is_of_other_session(&error) => Err(undeclared(&error)),
        _ => Ok(false),
    }
}

fn undeclared(error: &sqlx::Error) -> Error {
    Error::Configuration(format!(
        "the database is behind a connection pooler that needs special handling ({error}): \
         call `AtPool::builder(url).behind_pooler()`, and move settings such as search_path \
         from the connection options to the database role"
    ))
}
