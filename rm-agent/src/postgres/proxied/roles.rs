//! Chooses the role for the proxy's own statements on a client's connection.
//!
//! A client may have switched to a role that must not write Accede's tables, as row-level security
//! often requires. The proxy switches only to roles that the client could take itself, and only
//! after the deferred triggers have run, so that none of the client's code gains privileges.

use super::{Request, request};

/// The role that the client has set, or [`NONE`].
pub(super) const CURRENT: &str = "pg_catalog.current_setting('role')";

/// The value of the setting `role` under which a session has the role of its login.
pub(super) const NONE: &str = "none";

/// An SQL condition that `role` may insert into one of Accede's tables, whose schema is `$1`. It
/// avoids the table's qualified name, which is an error without access to the schema.
fn may_insert(role: &str, table: &str) -> String {
    format!(
        "EXISTS (SELECT FROM pg_catalog.pg_class
           WHERE relname = '{table}' AND relnamespace = $1::text::regnamespace
             AND has_schema_privilege({role}, relnamespace, 'USAGE') AND has_table_privilege({role}, oid, 'INSERT'))"
    )
}

/// Sets the role until the transaction ends, and returns no row.
fn set(role: &str) -> Request {
    let sql = "SELECT WHERE pg_catalog.set_config('role', $1, true) IS NULL";
    (sql.to_owned(), vec![role.to_owned()])
}

/// Makes a statement of an AT branch run under the role of the client's login, if that role may
/// write undo records. A login that only switches roles may have no privileges of its own.
pub(super) fn as_login(statement: Request, current: &str, schema: &str) -> Vec<Request> {
    if current == NONE {
        return vec![statement];
    }
    let reset = format!(
        "SELECT WHERE CASE WHEN {} THEN pg_catalog.set_config('role', '{NONE}', true) IS NULL END",
        may_insert("session_user", "undo_log")
    );
    // The client gets its role back, because COMMIT runs the queries of its cursors WITH HOLD.
    vec![(reset, vec![schema.to_owned()]), statement, set(current)]
}

/// An SQL expression for the role that prepares an XA branch; NULL if the agent could not finish
/// the branch under any. `$1` is Accede's schema, `$2` is the agent's role or empty for a superuser,
/// and `$3` says whether the agent can switch roles.
pub(super) fn preparer() -> String {
    format!(
        "CASE WHEN current_user = coalesce(nullif($2::text, ''), session_user) THEN current_user ELSE (
           SELECT candidate
           FROM CAST(nullif($2, '') AS name) agent,
             unnest(ARRAY[agent, session_user, current_user]) WITH ORDINALITY c(candidate, rank),
             CAST(CASE WHEN current_setting('server_version_num')::int < 160000 THEN 'MEMBER' ELSE 'SET' END AS text) may_set
           WHERE pg_has_role(session_user, candidate, may_set)
             AND (agent IS NULL OR agent = candidate OR $3 AND pg_has_role(agent, candidate, may_set))
           ORDER BY {} DESC, rank LIMIT 1) END",
        may_insert("candidate", "accede_fence")
    )
}

/// The statements that switch an XA branch to the role that prepares it.
pub(super) fn switch(current: &str, preparer: &str) -> Vec<Request> {
    if current == preparer {
        Vec::new()
    } else {
        vec![request("SET CONSTRAINTS ALL IMMEDIATE"), set(preparer)]
    }
}
