//! Answers `accede schema check --proxy --mode held`: compares the server's settings with what held
//! sessions need, and looks for code in the database that they cannot run as usual.

mod code;

use sqlx::{FromRow as _, PgPool, postgres::PgRow};

use crate::{
    engine::schema::{Finding, HeldProxy, Severity},
    error::Error,
    limits::PHASE_TWO_CONNECTIONS,
};

/// Returns `max_prepared_transactions`, and how many connections this role may open to this
/// database.
const SETTINGS: &str = "
SELECT current_setting('max_prepared_transactions')::int8,
       least(current_setting('max_connections')::int8
               - current_setting('superuser_reserved_connections')::int8,
             CASE WHEN NOT r.rolsuper THEN least(nullif(r.rolconnlimit, -1), nullif(d.datconnlimit, -1)) END)
FROM pg_catalog.pg_roles r, pg_catalog.pg_database d
WHERE r.rolname = session_user AND d.datname = current_database()";

/// Lists the foreign tables, and whether each belongs to `postgres_fdw`. Files are only read.
const FOREIGN_TABLES: &str = "
SELECT n.nspname || '.' || c.relname, w.fdwname = 'postgres_fdw'
FROM pg_catalog.pg_foreign_table f
JOIN pg_catalog.pg_class c ON c.oid = f.ftrelid
JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
JOIN pg_catalog.pg_foreign_server s ON s.oid = f.ftserver
JOIN pg_catalog.pg_foreign_data_wrapper w ON w.oid = s.srvfdw
WHERE w.fdwname <> 'file_fdw' ORDER BY 1";

/// Returns the findings, the most severe first.
pub(super) async fn check(pool: &PgPool, proxy: &HeldProxy) -> Result<Vec<Finding>, Error> {
    let read = async {
        let settings = sqlx::raw_sql(SETTINGS).fetch_one(pool).await?;
        let (prepared, connections) = <(i64, i64)>::from_row(&settings)?;
        let mut findings = Vec::from_iter(prepared_transactions(prepared, proxy));
        findings.push(room_for_connections(connections, proxy));
        findings.extend(code::check(pool, proxy).await?);
        findings.extend(foreign_tables(rows(pool, FOREIGN_TABLES).await?, proxy));
        findings.sort_by_key(|finding| finding.severity);
        Ok::<_, sqlx::Error>(findings)
    };
    read.await
        .map_err(Error::database("checking the database for held sessions"))
}

async fn rows<T>(pool: &PgPool, sql: &'static str) -> sqlx::Result<Vec<T>>
where
    T: for<'r> sqlx::FromRow<'r, PgRow>,
{
    let rows = sqlx::raw_sql(sql).fetch_all(pool).await?;
    rows.iter().map(T::from_row).collect()
}

fn prepared_transactions(allowed: i64, proxy: &HeldProxy) -> Option<Finding> {
    let sessions = proxy.max_sessions;
    let (severity, effect) = match allowed {
        _ if proxy.commits_last || allowed >= i64::from(sessions) => return None,
        0 => (Severity::Problem, "no held session can be prepared"),
        _ => (Severity::Warning, "global commits may fail under load"),
    };
    Some(Finding {
        severity,
        code: "max_prepared_transactions",
        reason: format!("max_prepared_transactions is {allowed}, so {effect}"),
        advice: format!(
            "set it to at least {sessions} for each proxy and restart the server, standbys first; \
             or pass --commit-last"
        ),
        objects: Vec::new(),
    })
}

fn room_for_connections(allowed: i64, proxy: &HeldProxy) -> Finding {
    // One more session reads the catalog.
    let needed = i64::from(proxy.max_sessions) + i64::from(PHASE_TWO_CONNECTIONS) + 1;
    let (severity, advice) = if allowed > needed {
        (Severity::Note, "count this for every replica")
    } else {
        (
            Severity::Problem,
            "raise max_connections or the CONNECTION LIMIT, or lower --max-held-sessions",
        )
    };
    Finding {
        severity,
        code: "max_connections",
        reason: format!(
            "a proxy opens up to {needed} connections in addition to those of its service, and this \
             role may open {allowed}"
        ),
        advice: advice.to_owned(),
        objects: Vec::new(),
    }
}

fn foreign_tables(mut tables: Vec<(String, bool)>, proxy: &HeldProxy) -> Option<Finding> {
    // postgres_fdw commits with the local transaction, but refuses to be prepared.
    tables.retain(|(_, is_postgres)| !(*is_postgres && proxy.commits_last));
    (!tables.is_empty()).then(|| Finding {
        severity: Severity::Warning,
        code: "foreign_table",
        reason: "a held session cannot be prepared after it has used postgres_fdw, and other \
                 wrappers may commit their writes at once"
            .to_owned(),
        advice: "use these tables outside global transactions; for postgres_fdw, you can pass \
                 --commit-last instead"
            .to_owned(),
        objects: tables.into_iter().map(|(name, _)| name).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_without_prepared_transactions_is_a_problem_unless_it_commits_last() {
        for (commits_last, expected) in [(false, Some(Severity::Problem)), (true, None)] {
            let proxy = HeldProxy {
                commits_last,
                max_sessions: 50,
                copies_settings: false,
                allowed_triggers: Vec::new(),
            };
            let finding = prepared_transactions(0, &proxy);
            assert_eq!(finding.map(|finding| finding.severity), expected);
        }
    }
}
