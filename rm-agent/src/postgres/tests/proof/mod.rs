//! Generators for the randomized test of AT's undo on PostgreSQL.

mod escrow;
mod kinds;
mod schema;
mod statements;
mod world;

use super::{Fixture, xid};
use crate::engine::tests::{
    proof::{prove, setting},
    random,
};

#[tokio::test]
async fn accepted_random_statements_are_undone_exactly() {
    prove::<world::Schemas>(kinds::USER_TYPES, "postgresql").await;
}

/// The randomized test generates columns of every built-in type, except the types whose tables AT
/// refuses.
#[tokio::test]
async fn every_built_in_type_is_covered_or_refused() {
    let fixture = Fixture::new(kinds::USER_TYPES).await;
    let covered: Vec<&str> = kinds::KINDS
        .iter()
        .map(|kind| kind.sql.split([' ', '(']).next().unwrap_or(kind.sql))
        .map(|name| if name == "double" { "float8" } else { name })
        .collect();
    let others: Vec<String> = sqlx::query_scalar(
        "SELECT quote_ident(typname) FROM pg_type
         WHERE typnamespace = 'pg_catalog'::regnamespace AND typtype IN ('b', 'r', 'm')
           AND (typcategory <> 'A' OR typname IN ('oidvector', 'int2vector')) AND typisdefined
           AND NOT oid = ANY (SELECT to_regtype(t) FROM unnest($1::text[]) t)
         ORDER BY 1",
    )
    .bind(&covered)
    .fetch_all(fixture.pool.plain())
    .await
    .expect("readable");
    assert!(others.len() < 20, "{others:?}");
    for (number, name) in (1..).zip(&others) {
        for column in [name.clone(), format!("holder{number}")] {
            fixture
                .execute(&format!(
                    "DROP TABLE IF EXISTS odd; DROP TYPE IF EXISTS holder{number};
                     CREATE TYPE holder{number} AS (inner_one {name});
                     CREATE TABLE odd (id int PRIMARY KEY, v {column})"
                ))
                .await;
            fixture.pool.planner().forget();
            let mut tx = fixture.pool.begin_in(xid(number)).await.expect("begin");
            let error = sqlx::query("INSERT INTO odd VALUES (1, NULL)")
                .execute(&mut tx)
                .await
                .expect_err(name);
            let error = error.to_string();
            assert!(error.contains("binary format"), "{column}: {error}");
            tx.rollback().await.expect("rollback");
        }
    }
}
