//! Begins a branch and checks the session settings that its row images depend on.

use std::borrow::Cow;

use futures_util::TryStreamExt as _;
use sqlx::{Executor as _, MySqlConnection, Row as _, mysql::MySqlRow};

use super::{Branch, xa::XaName};
use crate::error::Error;

/// SQL modes that change how statements are parsed or values are read, in ways that AT cannot
/// handle.
const UNSUPPORTED_MODES: &[&str] = &[
    "NO_BACKSLASH_ESCAPES",
    "ORACLE",
    "MSSQL",
    "PAD_CHAR_TO_FULL_LENGTH",
    "EMPTY_STRING_IS_NULL",
];

/// Overrides, in sessions that only the agent uses, the global variables that would truncate or refuse
/// its statements, leave them uncommitted, or change how names are quoted. Zero dates and zero keys are
/// written unchanged.
pub(super) const NEUTRAL_SETTINGS: &str = "sql_select_limit = 18446744073709551615, sql_big_selects = 1, \
     sql_safe_updates = 0, sql_auto_is_null = 0, autocommit = 1, completion_type = 'NO_CHAIN', \
     sql_mode = 'NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES,NO_ENGINE_SUBSTITUTION'";

/// Overrides, in the application's sessions, the global variables that would leave a write outside of a
/// transaction uncommitted.
pub(super) const AUTOCOMMIT: &str = "SET SESSION autocommit = 1, completion_type = 'NO_CHAIN'";

/// The session details that the database returned when the branch began.
#[derive(Clone, Debug)]
pub(crate) struct Session {
    /// When the branch began by the database's clock, as an SQL expression.
    pub(super) began: Cow<'static, str>,
    /// The session's `CONNECTION_ID()`.
    pub(super) backend: Option<i64>,
    /// The step between generated keys.
    pub(super) increment: u64,
    /// Double quotes enclose names.
    pub(super) has_ansi_quotes: bool,
    /// The session's isolation level is READ COMMITTED. A single transaction can have another.
    pub(super) reads_committed: bool,
    /// It is REPEATABLE READ.
    pub(super) repeats_reads: bool,
}

impl Session {
    /// Copies these session details for a later branch, which began with [`begin_unchecked`] and so
    /// did not query them.
    pub(super) fn for_next_branch(&self) -> Self {
        Self {
            began: BEGAN.into(),
            ..*self
        }
    }
}

/// The variable that holds the time at which a branch began. Setting it costs the server less than
/// a result set.
pub(super) const BEGAN: &str = "@accede_began";

/// The session variable in which an upsert saves a row's before image, for its RETURNING clause to
/// read.
pub(super) const CAPTURED: &str = "@accede_before";

/// The assignments that clear [`CAPTURED`] and the variables that collect before images on MySQL.
pub(super) const EMPTY_CAPTURE: &str =
    "@accede_before = NULL, @accede_met = '', @accede_met_more = '', @accede_met_most = ''";

/// The savepoint that is set when a branch begins. It disappears if the database rolls back the
/// local transaction.
pub(super) const BEGIN_SAVEPOINT: &str = "accede_begun";

/// The name of the read-only session variable, which differs between MariaDB and MySQL.
macro_rules! only_reads {
    () => {
        "/*M!tx_read_only*//*!80000 transaction_read_only*/"
    };
}

/// The current time in UTC, whatever the session's time zone. Unlike `UTC_TIMESTAMP`, it advances
/// while a statement waits.
macro_rules! utc_now {
    () => {
        "(SYSDATE(6) - INTERVAL TIMESTAMPDIFF(SECOND, UTC_TIMESTAMP(), NOW()) SECOND)"
    };
}

/// The SQL expression for the current time in Accede's tables.
pub(super) const NOW: &str = utc_now!();

/// Rolls back a transaction and resets the session settings that it changed.
pub(super) const ROLLBACK: &str = concat!(
    "ROLLBACK AND NO CHAIN NO RELEASE; \
     SET SESSION innodb_lock_wait_timeout = DEFAULT, autocommit = 1, ",
    only_reads!(),
    " = DEFAULT"
);

/// Opens a read-only local transaction. The session is made read-only too, because a statement
/// could end the transaction without the agent noticing, and then write.
pub(super) const BEGIN_READ_ONLY: &str =
    concat!("SET SESSION ", only_reads!(), " = 1; START TRANSACTION");

/// Commits a transaction that is not a branch, whatever the session's `completion_type`.
pub(super) const COMMIT_PLAIN: &str = "COMMIT AND NO CHAIN NO RELEASE";

/// Like [`COMMIT_PLAIN`], for a transaction that began with [`BEGIN_READ_ONLY`].
pub(super) const COMMIT_READ_ONLY: &str = concat!(
    "COMMIT AND NO CHAIN NO RELEASE; SET SESSION ",
    only_reads!(),
    " = DEFAULT"
);

/// Commits a transaction that began as a branch, by switching autocommit on.
///
/// This must be the last statement of its message. Otherwise a Galera node that detects a conflict
/// during the commit may report success although it rolled back.
pub(super) const COMMIT: &str = "SET SESSION innodb_lock_wait_timeout = DEFAULT, autocommit = 1";

/// Like [`COMMIT`], for a local transaction that writes no undo record. It fails before committing
/// if the database has rolled back the transaction since it began.
pub(super) const COMMIT_IF_STILL_OPEN: &str = "RELEASE SAVEPOINT accede_begun; \
     SET SESSION innodb_lock_wait_timeout = DEFAULT, autocommit = 1";

/// Commits a transaction that began with [`begin_ordinary`]. Its statements may have changed `autocommit`.
pub(super) const COMMIT_ORDINARY: &str = "SET SESSION autocommit = 0; SET SESSION autocommit = 1";

/// Resets the session settings that an XA transaction changed.
pub(super) const XA_SETTINGS: &str =
    "SET SESSION innodb_lock_wait_timeout = DEFAULT, wait_timeout = DEFAULT";

/// The SQL that writes a branch's undo record with `insert` and commits. It fails before writing if
/// the database has rolled back the transaction since it began.
pub(super) fn commit(insert: &str) -> String {
    format!("{STILL_OPEN}{insert}; {COMMIT}")
}

/// Fails if the database has rolled back the local transaction since it began.
pub(super) const STILL_OPEN: &str = "RELEASE SAVEPOINT accede_begun; ";

/// The SQL that opens a local transaction on a phase-two connection and runs `first` in it.
pub(super) fn begin_phase_two(first: &str) -> String {
    format!("START TRANSACTION; SET SESSION autocommit = 0; SAVEPOINT {BEGIN_SAVEPOINT}; {first}")
}

/// How many statements of [`commit`] come before the one that commits.
pub(super) const BEFORE_COMMIT: usize = 2;

/// Clears the session variables in which an upsert saves before images, if a failed statement may
/// have left an image in them, and marks them as in use by the next statement.
pub(super) async fn empty_capture(
    connection: &mut MySqlConnection,
    branch: &mut Branch,
) -> Result<(), sqlx::Error> {
    if std::mem::replace(&mut branch.own.captures, true) {
        let set = sqlx::raw_sql(sqlx::AssertSqlSafe(format!("SET {EMPTY_CAPTURE}")));
        connection.execute(set).await?;
    }
    Ok(())
}

/// Sends statements in one round trip, and returns the last row that they produce.
pub(super) async fn send(
    connection: &mut MySqlConnection,
    message: String,
) -> Result<Option<MySqlRow>, sqlx::Error> {
    let mut steps = connection.fetch_many(sqlx::raw_sql(sqlx::AssertSqlSafe(message)));
    let mut shown = None;
    while let Some(step) = steps.try_next().await? {
        shown = step.right().or(shown);
    }
    Ok(shown)
}

/// Queries the session's settings. [`read`] parses the row.
pub(super) const READ_SETTINGS: &str = concat!(
    "SELECT CAST(@@session.sql_mode AS CHAR), \
     CAST(/*M!@@session.tx_isolation*//*!80000 @@session.transaction_isolation*/ AS CHAR), \
     CAST(@@session.foreign_key_checks + 0 AS CHAR), \
     CAST(@@session.unique_checks + 0 AS CHAR), CAST(DATABASE() AS CHAR), \
     CAST(",
    utc_now!(),
    " AS CHAR), CAST(@@session.auto_increment_increment AS CHAR), \
     CAST(@@global.innodb_flush_log_at_trx_commit AS CHAR), \
     CAST(CONNECTION_ID() AS CHAR) LIMIT 1"
);

/// The SQL that opens a branch's local transaction. [`read`] parses its row. Autocommit is off, so
/// that no later statement commits by itself if the database rolls the transaction back.
pub(super) fn begin(lock_timeout_s: u64) -> String {
    format!(
        "SET SESSION innodb_lock_wait_timeout = {lock_timeout_s}, autocommit = 0, \
         {EMPTY_CAPTURE}; {READ_SETTINGS}; START TRANSACTION; SAVEPOINT {BEGIN_SAVEPOINT}"
    )
}

/// Like [`begin`], for a session whose settings are known to be suitable. It returns no row.
pub(super) fn begin_unchecked(lock_timeout_s: u64) -> String {
    format!(
        "SET SESSION innodb_lock_wait_timeout = {lock_timeout_s}, autocommit = 0, \
         {EMPTY_CAPTURE}, {BEGAN} = {NOW}; START TRANSACTION; SAVEPOINT {BEGIN_SAVEPOINT}"
    )
}

/// Like [`begin`], for ordinary work, which keeps the session's lock timeout.
pub(super) fn begin_ordinary(is_checked: bool) -> String {
    let settings = if is_checked {
        String::new()
    } else {
        format!("{READ_SETTINGS}; ")
    };
    format!(
        "SET SESSION autocommit = 0, {EMPTY_CAPTURE}, {BEGAN} = {NOW}; {settings}\
         START TRANSACTION; SAVEPOINT {BEGIN_SAVEPOINT}"
    )
}

/// Like [`begin`], for a branch that will be prepared. Autocommit can stay on, because an XA
/// transaction rejects all statements once the database has rolled it back.
pub(super) fn begin_beside_at(lock_timeout_s: u64, name: &XaName) -> String {
    format!(
        "SET SESSION innodb_lock_wait_timeout = {lock_timeout_s}, {EMPTY_CAPTURE}; {READ_SETTINGS}; \
         XA START {name}"
    )
}

/// Parses the session's settings. Fails if they would make row images unreliable.
pub(super) fn read(row: &MySqlRow, database: &str) -> Result<Session, Error> {
    let value = |index: usize| -> Result<String, Error> {
        let found: Option<String> = row
            .try_get(index)
            .map_err(Error::database("reading the session's settings"))?;
        Ok(found.unwrap_or_default())
    };
    let wrong = |what: String| Err(Error::Configuration(what));
    let modes = value(0)?;
    if let Some(mode) = modes
        .split(',')
        .find(|mode| UNSUPPORTED_MODES.contains(mode))
    {
        return wrong(format!(
            "sql_mode includes {mode}, which AT does not support when it parses statements \
             and values; remove it for this pool's sessions"
        ));
    }
    let isolation = value(1)?;
    if isolation.eq_ignore_ascii_case("READ-UNCOMMITTED") {
        return wrong(
            "the session's isolation level is READ UNCOMMITTED; use READ COMMITTED or higher"
                .to_owned(),
        );
    }
    for (index, name) in [(2, "foreign_key_checks"), (3, "unique_checks")] {
        if value(index)? != "1" {
            return wrong(format!("{name} is off in this session; turn it on"));
        }
    }
    let current = value(4)?;
    if current != database {
        return wrong(format!(
            "the session has switched to the database {current:?}; do not run USE"
        ));
    }
    check_flush(&value(7)?)?;
    Ok(Session {
        began: format!("'{}'", value(5)?).into(),
        backend: value(8)?.parse().ok(),
        increment: value(6)?.parse().unwrap_or(1),
        reads_committed: isolation.eq_ignore_ascii_case("READ-COMMITTED"),
        repeats_reads: isolation.eq_ignore_ascii_case("REPEATABLE-READ"),
        has_ansi_quotes: modes.contains("ANSI_QUOTES"),
    })
}

fn check_flush(setting: &str) -> Result<(), Error> {
    if matches!(setting, "1" | "3") {
        return Ok(());
    }
    Err(Error::Configuration(format!(
        "innodb_flush_log_at_trx_commit is {setting}: a crash would lose acknowledged \
         commits; set it to 1"
    )))
}

/// The SQL that opens an XA branch's local transaction. [`read_xa`] parses its row.
pub(super) fn begin_xa(lock_timeout_s: u64, name: &XaName) -> String {
    format!(
        "SET SESSION innodb_lock_wait_timeout = {lock_timeout_s}; \
         SELECT CAST(@@session.sql_mode AS CHAR), \
         CAST(@@global.innodb_flush_log_at_trx_commit AS CHAR), CAST({NOW} AS CHAR), \
         CAST(CONNECTION_ID() AS CHAR) LIMIT 1; XA START {name}"
    )
}

/// Parses the session's settings. Fails if they are not durable, or change how SQL is tokenized.
pub(super) fn read_xa(row: &MySqlRow) -> Result<Session, Error> {
    let value = |index: usize| -> Result<String, Error> {
        row.try_get(index)
            .map_err(Error::database("reading the session's settings"))
    };
    let modes = value(0)?;
    if modes.contains("NO_BACKSLASH_ESCAPES") {
        return Err(Error::Configuration(
            "sql_mode includes NO_BACKSLASH_ESCAPES, which XA does not support when it tokenizes \
             statements; remove it for this pool's sessions"
                .to_owned(),
        ));
    }
    check_flush(&value(1)?)?;
    Ok(Session {
        began: format!("'{}'", value(2)?).into(),
        backend: value(3)?.parse().ok(),
        increment: 1,
        reads_committed: false,
        repeats_reads: true,
        has_ansi_quotes: modes.contains("ANSI_QUOTES"),
    })
}
