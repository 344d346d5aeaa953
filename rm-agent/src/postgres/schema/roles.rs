//! Finds other roles with privileges on Accede's tables, and revokes those that would leak the service's rows.

use accede_connect::other_roles;
use sqlx::{AssertSqlSafe, PgPool, Row as _, postgres::PgRow};

use super::OWN_TABLES;
use crate::engine::{
    schema::{ExcessPrivileges, OtherRole},
    tables::own_tables::all_names,
};

pub(super) async fn others(pool: &PgPool) -> sqlx::Result<Vec<OtherRole>> {
    let query = other_roles::query(&all_names());
    let read = |row: &PgRow| {
        Ok(OtherRole {
            role: row.try_get(0)?,
            reads: row.try_get(1)?,
            writes: row.try_get(2)?,
            members: row.try_get(3)?,
            statements: row.try_get(4)?,
        })
    };
    let rows = sqlx::raw_sql(AssertSqlSafe(query)).fetch_all(pool).await?;
    rows.iter().map(read).collect()
}

pub(super) async fn excess(pool: &PgPool) -> sqlx::Result<Vec<ExcessPrivileges>> {
    let query = include_str!("excess.sql").replacen("$own_tables", OWN_TABLES, 1);
    let read = |row: &PgRow| {
        Ok(ExcessPrivileges {
            role: row.try_get(0)?,
            statements: row.try_get(1)?,
            is_revocable: row.try_get(2)?,
            grant_for_agent: row.try_get(3)?,
        })
    };
    // The planner overestimates the catalog's functions, and would compile the query for seconds.
    let query = format!("SET LOCAL jit = off; {query}");
    let rows = sqlx::raw_sql(AssertSqlSafe(query)).fetch_all(pool).await?;
    rows.iter().map(read).collect()
}

/// Returns what it has revoked.
pub(super) async fn revoke_excess(pool: &PgPool) -> sqlx::Result<Vec<ExcessPrivileges>> {
    let mut revoked = excess(pool).await?;
    revoked.retain(|it| it.is_revocable);
    let statements = String::from_iter(revoked.iter().map(|it| it.statements.concat()));
    if !statements.is_empty() {
        sqlx::raw_sql(AssertSqlSafe(statements))
            .execute(pool)
            .await?;
    }
    Ok(revoked)
}
