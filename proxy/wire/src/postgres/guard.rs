//! Refuses the writes that have neither an XID nor a mark, where the capture does not.

use crate::{ErrorResponse, postgres::codes};

macro_rules! refuse_writes {
    ($condition:literal) => {
        concat!(
            "DO $$ DECLARE written name; BEGIN
    IF pg_catalog.pg_current_xact_id_if_assigned() IS NOT NULL THEN
      SELECT c.relname INTO written FROM pg_catalog.pg_locks l JOIN pg_catalog.pg_class c ON c.oid = l.relation
      WHERE l.pid = pg_catalog.pg_backend_pid() AND l.mode = 'RowExclusiveLock'
        AND c.relkind IN ('r', 'p', 'f') AND c.relpersistence <> 't' AND c.oid >= 16384",
            $condition,
            ";
      IF FOUND THEN RAISE syntax_error USING MESSAGE = 'accede proxy refused a write', TABLE = written; END IF;
    END IF; END $$"
        )
    };
}

/// Fails if the transaction has written to a table that other sessions can see.
pub const REFUSE_WRITES: &str = refuse_writes!("");

/// The same for a table that is newer than the capture, which decides about all the others.
pub const REFUSE_UNCAPTURED_WRITES: &str = refuse_writes!(
    " AND c.relname !~ '^(undo_log$|accede_)' AND c.relnamespace::regnamespace::text <> 'accede_capture'
        AND NOT EXISTS (SELECT FROM pg_catalog.pg_trigger WHERE tgname IN ('accede_capture_insert', 'accede_capture_kept')
                          AND tgrelid IN (c.oid, pg_catalog.pg_partition_root(c.oid)))
        AND NOT EXISTS (SELECT FROM accede_capture.kept WHERE name::oid IN (c.oid, pg_catalog.pg_partition_root(c.oid)))"
);

/// Precedes a statement that may truncate or drop a permanent table, or drop one of its columns, even
/// inside a function. A dropped table leaves no trace in the catalog, so this opens a cursor, whose
/// snapshot still has it. The cursor's query runs only in [`REFUSE_DESTRUCTION`], where its functions
/// see the locks and the tables of that later moment.
pub const WATCH_TABLES: &str = "DO $$ DECLARE destroyed refcursor := 'accede_destroyed'; BEGIN
    IF NOT EXISTS (SELECT FROM pg_catalog.pg_cursors WHERE name = 'accede_destroyed') THEN
      OPEN destroyed SCROLL FOR
      WITH locked AS MATERIALIZED (
        SELECT relation FROM pg_catalog.pg_locks
        WHERE pid = pg_catalog.pg_backend_pid() AND mode = 'AccessExclusiveLock')
      SELECT c.relname FROM locked JOIN pg_catalog.pg_class c ON c.oid = relation
      WHERE c.relkind = 'r' AND c.relpersistence <> 't' AND c.oid >= 16384
        AND (pg_catalog.pg_relation_filenode(relation) IS DISTINCT FROM c.relfilenode
               AND coalesce(pg_catalog.pg_relation_size(relation), 0) = 0
             OR EXISTS (SELECT FROM pg_catalog.pg_attribute a
                        WHERE a.attrelid = relation AND a.attnum > 0 AND NOT a.attisdropped
                          AND pg_catalog.has_column_privilege(relation, a.attnum, 'SELECT') IS NULL));
    END IF; END $$";

/// Fails if the transaction has destroyed rows since [`WATCH_TABLES`], and ends the watch. It
/// fails again after a rollback to a later savepoint.
pub const REFUSE_DESTRUCTION: &str = "DO $$
    DECLARE destroyed refcursor := 'accede_destroyed'; written name; BEGIN
    IF EXISTS (SELECT FROM pg_catalog.pg_cursors WHERE name = 'accede_destroyed') THEN
      IF pg_catalog.pg_current_xact_id_if_assigned() IS NOT NULL THEN
        FETCH FIRST FROM destroyed INTO written;
        IF FOUND THEN RAISE syntax_error USING MESSAGE = 'accede proxy refused a write', TABLE = written; END IF;
      END IF;
      CLOSE destroyed;
    END IF; END $$";

const NO_XID: &str = "has no XID, so it would survive a rollback";

/// Why an unmarked write is refused, and the remedies. `for_tools` says how to mark a connection.
#[must_use]
pub fn reason(table: Option<&str>, for_tools: &str) -> String {
    let write = table.map_or("this write".to_owned(), |it| format!("a write to {it:?}"));
    format!(
        "{write} {NO_XID}. Inside a global transaction, pass the XID on to this code. Mark other \
         work with your package's `job` or `local`. For a tool, {for_tools}"
    )
}

/// The error for an unmarked write on PostgreSQL.
#[must_use]
pub fn unmarked_write(table: Option<&str>) -> ErrorResponse {
    let message = reason(table, "set PGOPTIONS='-c accede.xid=local'");
    ErrorResponse::new(codes::FEATURE_NOT_SUPPORTED, &message)
}

/// Whether [`unmarked_write`] has made this error.
pub(crate) fn is_unmarked_write(error: &ErrorResponse) -> bool {
    error.code() == codes::FEATURE_NOT_SUPPORTED && error.message().contains(NO_XID)
}

/// Returns the error for the client, if the server has refused an unmarked write: in one of the
/// checks above, in the capture, or in the outbox's trigger.
pub(crate) fn explain(error: &ErrorResponse) -> Option<ErrorResponse> {
    let table = match error.message() {
        "accede proxy refused a write" => error.field(b't')?,
        message => match message
            .strip_suffix(" outside a global transaction, which this connection requires")?
        {
            "accede: a message" => "accede_outbox",
            write => write.strip_prefix("accede: a write to ")?,
        },
    };
    Some(unmarked_write(Some(&table.replace('"', ""))))
}
