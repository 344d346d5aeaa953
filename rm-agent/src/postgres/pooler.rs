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
use crate::{at::advice::choose, error::Error, limits};

/// Begins a local transaction.
pub(super) const BEGIN: &str = "BEGIN";

/// Begins a local transaction behind a pooler that does not support prepared statements. Other
/// clients may have left theirs in the session under the same names. The pooler also refuses the
/// driver's startup setting `extra_float_digits`, which is needed for exact floating-point values.
pub(super) const BEGIN_AND_DEALLOCATE: &str =
    "BEGIN; DEALLOCATE ALL; SET LOCAL extra_float_digits = 2";

/// The settings that phase two relies on. They must come first in a local transaction, after its
/// `BEGIN` if it has one.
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
        // A result that is reported as done must survive a database crash.
        ("synchronous_commit", "on".to_owned()),
        // Plans are cached, and one made while a table is nearly empty would scan it for each key
        // even after it has grown. An unavoidable scan then looks so expensive that the server
        // would compile the plan, so JIT is off too.
        ("enable_seqscan", "off".to_owned()),
        ("jit", "off".to_owned()),
        // The text values in undo records were written with these settings.
        ("intervalstyle", "postgres".to_owned()),
        ("xmloption", "content".to_owned()),
        // A row that a policy hides must never be mistaken for a deleted one. With this setting,
        // the database fails the statement instead of hiding rows.
        ("row_security", "off".to_owned()),
        // The role may have set `accede.xid` to `required`, under which the capture refuses writes.
        ("accede.xid", "''".to_owned()),
    ];
    let settings = settings.map(|(name, value)| format!("; SET LOCAL {name} = {value}"));
    format!(
        "SET TRANSACTION ISOLATION LEVEL READ COMMITTED{}",
        settings.concat()
    )
});

/// Opens a connection outside the pool, to get the real error: a pool only reports a timeout.
///
/// # Errors
/// [`Error::Database`]; [`Error::Configuration`] if a pooler refuses the driver's startup
/// parameters, or local transactions.
pub(super) async fn connect(options: &PgConnectOptions) -> Result<PgConnection, Error> {
    let connecting = || Error::database("connecting to the database");
    let mut connection = match PgConnection::connect_with(options).await {
        Err(error) if error.to_string().contains("unsupported startup parameter") => {
            return Err(undeclared(&error));
        }
        connected => connected.map_err(connecting())?,
    };
    // Send two messages, because even statement pooling allows a transaction within one.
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

/// Detects transaction pooling: two connections share a session, or one connection has several.
/// `first` must be a new connection. An inconclusive probe returns false; the pooler is then
/// detected when a transaction meets another session's prepared statements.
///
/// # Errors
/// [`Error::Configuration`] if the pooler does not support the driver's prepared statements.
pub(super) async fn shares_sessions(
    first: &mut PgConnection,
    options: &PgConnectOptions,
) -> Result<bool, Error> {
    let probe = async {
        // The second connection is new like the first, so sqlx gives their prepared statements the
        // same names.
        let mut second = PgConnection::connect_with(options).await?;
        let mut seen = [0; 4];
        for (turn, session) in seen.iter_mut().enumerate() {
            let connection = if turn % 2 == 0 {
                &mut *first
            } else {
                &mut second
            };
            let query = sqlx::query_scalar::<_, i32>("SELECT pg_backend_pid()");
            *session = query.fetch_one(connection).await?;
        }
        // A failure to close the test connection does not matter.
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
    let error = accede_connect::explain(error);
    let option = choose(
        "call `AtPool::builder(url).behind_pooler()`",
        "pass `--behind-pooler`",
    );
    Error::Configuration(format!(
        "the database is behind a connection pooler that needs special handling ({error}): \
         {option}, and move settings such as search_path from the connection options to the \
         database role"
    ))
}
