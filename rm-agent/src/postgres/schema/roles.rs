//! Finds other roles with privileges on Accede's tables.

use accede_connect::other_roles;
use sqlx::{AssertSqlSafe, PgPool, Row as _, postgres::PgRow};

use crate::engine::{schema::OtherRole, tables::own_tables::all_names};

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
