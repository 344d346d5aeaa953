//! Tests the settings that branches apply to their own local transactions: search paths, roles,
//! tenants and timeouts.

use sqlx::postgres::PgConnectOptions;

use super::{
    AtPool, AtPoolBuilder, Fixture,
    phase_two::{self, BranchKey, PhaseTwoError, UndoPolicy},
    xid,
};
use crate::Error;

/// Roles are server-wide, so concurrent tests race to create this one. The loser gets
/// `duplicate_object`, or `unique_violation` if both checked before either committed.
const TENANTS: &str = "
CREATE TABLE item (id int PRIMARY KEY, tenant int DEFAULT current_setting('app.tenant')::int, v text);
INSERT INTO item VALUES (1, 1, 'a'), (2, 2, 'b');
ALTER TABLE item ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE POLICY own ON item USING (tenant = current_setting('app.tenant')::int);
DO $$ BEGIN CREATE ROLE accede_tenant;
EXCEPTION WHEN duplicate_object OR unique_violation THEN NULL; END $$;
GRANT ALL ON item, undo_log, accede_meta TO accede_tenant;";

/// A pool for the same database that runs as another role.
async fn as_role(
    f: &Fixture,
    role: &str,
    configure: impl FnOnce(AtPoolBuilder) -> AtPoolBuilder,
) -> AtPool {
    let options: PgConnectOptions = f.url.parse().expect("a URL");
    let builder = AtPool::builder(&f.url)
        .resource("test-db")
        .connect_options(options.options([("role", role)]));
    let pool = configure(builder).connect(f.registrar.clone()).await;
    pool.expect("it has the privileges")
}

async fn branch(pool: &AtPool, number: u64, statements: &[&str]) -> Result<(), sqlx::Error> {
    let mut tx = pool.begin_in(xid(number)).await?;
    for &sql in statements {
        let sql = sqlx::AssertSqlSafe(sql.to_owned());
        sqlx::query(sql).execute(&mut tx).await?;
    }
    tx.commit().await
}

async fn undo(pool: &AtPool, number: u64) -> Result<(), PhaseTwoError> {
    let key = BranchKey {
        xid: xid(number),
        branch: 1,
    };
    phase_two::roll_back(pool, key, true, UndoPolicy::Check).await
}

#[tokio::test]
async fn writes_under_row_security_are_undone_through_undo_url() {
    let f = Fixture::new(TENANTS).await;
    let pool = as_role(&f, "accede_tenant", |builder| builder.undo_url(&f.url)).await;
    let before = f.dump("item").await;
    let statements = [
        "SELECT set_config('app.tenant', '1', true)",
        "UPDATE item SET v = 'z'",
        "INSERT INTO item (id, v) VALUES (3, 'c')",
        "DELETE FROM item WHERE id = 1",
    ];
    branch(&pool, 1, &statements).await.expect("runs");
    assert_eq!(f.dump("item").await, ["(2,2,b)", "(3,1,c)"]);
    undo(&pool, 1).await.expect("undone");
    assert_eq!(f.dump("item").await, before);
    let both = phase_two::roll_back_batch;
    f.registrar.release();
    branch(
        &pool,
        2,
        &["SET LOCAL app.tenant = '2'", "UPDATE item SET v = 'y'"],
    )
    .await
    .expect("runs");
    let key = BranchKey {
        xid: xid(2),
        branch: 1,
    };
    assert_eq!(both(&pool, &[key]).await.expect("undone"), [key]);
    assert_eq!(f.dump("item").await, before);
}

#[tokio::test]
async fn write_under_row_security_is_refused_without_undo_url() {
    let f = Fixture::new(TENANTS).await;
    let pool = as_role(&f, "accede_tenant", |builder| builder).await;
    let mut tx = pool.begin_in(xid(1)).await.expect("begin");
    for sql in [
        "SET LOCAL app.tenant = '1'",
        "SELECT * FROM item FOR UPDATE",
    ] {
        sqlx::query(sql).execute(&mut tx).await.expect(sql);
    }
    let refused = sqlx::query("UPDATE item SET v = 'z'")
        .execute(&mut tx)
        .await;
    let refused = refused.expect_err("hidden").to_string();
    for part in [
        "row-level security",
        "role accede_tenant",
        "undo_url",
        "BYPASSRLS",
    ] {
        assert!(refused.contains(part), "{refused}");
    }
    tx.commit()
        .await
        .expect("commits without the refused statement");
}

/// The undo must not mistake a hidden row for a deleted one.
#[tokio::test]
async fn undo_is_stuck_if_row_security_hides_rows_after_the_branch() {
    let f = Fixture::new(TENANTS).await;
    f.execute("ALTER TABLE item DISABLE ROW LEVEL SECURITY")
        .await;
    let pool = as_role(&f, "accede_tenant", |builder| builder).await;
    let statements = ["INSERT INTO item VALUES (3, 1, 'c')"];
    branch(&pool, 1, &statements).await.expect("runs");
    f.execute("ALTER TABLE item ENABLE ROW LEVEL SECURITY")
        .await;
    match undo(&pool, 1).await {
        Err(PhaseTwoError::Stuck { reason, .. }) => {
            assert!(reason.contains("row-level security"), "{reason}");
        }
        other => panic!("{other:?}"),
    }
    f.execute("ALTER TABLE item DISABLE ROW LEVEL SECURITY")
        .await;
    undo(&pool, 1).await.expect("undone");
    assert_eq!(f.dump("item").await.len(), 2);
}

#[tokio::test]
async fn set_local_role_is_reset_before_undo_record_is_written() {
    let f = Fixture::new(TENANTS).await;
    f.execute("REVOKE ALL ON undo_log, accede_meta FROM accede_tenant")
        .await;
    let before = f.dump("item").await;
    let statements = [
        "SET LOCAL ROLE accede_tenant",
        "SELECT set_config('app.tenant', '2', true)",
        "UPDATE item SET v = 'z'",
    ];
    branch(&f.pool, 1, &statements).await.expect("runs");
    assert_eq!(f.dump("item").await, ["(1,1,a)", "(2,2,z)"]);
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.dump("item").await, before);
    let role: String = sqlx::query_scalar("SELECT current_user::text")
        .fetch_one(f.pool.plain())
        .await
        .expect("readable");
    assert_ne!(role, "accede_tenant");

    // The pool's role cannot undo a branch that used a more privileged role.
    f.execute("CREATE TABLE public.other (id int PRIMARY KEY); GRANT SELECT, INSERT ON other TO accede_tenant")
        .await;
    let pool = as_role_with_tables(&f).await;
    let statements = ["SET LOCAL ROLE postgres", "INSERT INTO other VALUES (1)"];
    let refused = branch(&pool, 2, &statements)
        .await
        .expect_err("the pool's role lacks privileges");
    assert!(
        refused.to_string().contains("SELECT, UPDATE, DELETE"),
        "{refused}"
    );
}

async fn as_role_with_tables(f: &Fixture) -> AtPool {
    f.execute("GRANT ALL ON undo_log, accede_meta TO accede_tenant")
        .await;
    as_role(f, "accede_tenant", |builder| builder).await
}

const SCHEMAS: &str = "
CREATE SCHEMA one; CREATE SCHEMA two;
CREATE TABLE item (id int PRIMARY KEY, v text);
CREATE TABLE one.item (id int PRIMARY KEY, v text);
CREATE TABLE two.item (v text, id int PRIMARY KEY);
CREATE TABLE two.undo_log (id int);
INSERT INTO item VALUES (1, 'p'); INSERT INTO one.item VALUES (1, 'a'); INSERT INTO two.item VALUES ('b', 1);";

async fn items(f: &Fixture) -> Vec<String> {
    let all = "(SELECT 0 AS n, v FROM item UNION ALL SELECT 1, v FROM one.item \
               UNION ALL SELECT 2, v FROM two.item)";
    f.dump(all).await
}

#[tokio::test]
async fn same_statement_is_planned_separately_for_each_search_path() {
    let f = Fixture::with(SCHEMAS, |builder| builder.max_connections(1)).await;
    let before = items(&f).await;
    const UPDATE: &str = "UPDATE item SET v = 'z'";
    let after = |changed: usize| {
        let mut rows = before.clone();
        rows[changed] = format!("({changed},z)");
        rows
    };
    for (number, (path, changed)) in (1..).zip([
        ("SELECT 1", 0),
        ("SET LOCAL search_path = one", 1),
        ("SELECT set_config('search_path', 'two, public', true)", 2),
        ("SET LOCAL search_path TO one, two", 1),
        ("SELECT 1", 0),
        ("SET LOCAL SCHEMA 'two'", 2),
    ]) {
        f.registrar.release();
        f.branch(xid(number), &[path, UPDATE]).await.expect(path);
        assert_eq!(items(&f).await, after(changed), "{path}");
        f.roll_back(xid(number), 1).await.expect(path);
        assert_eq!(items(&f).await, before, "{path}");
    }
    // A rollback to a savepoint also reverts the search path, even within a multi-statement text.
    f.registrar.release();
    let all = "SAVEPOINT a; SET LOCAL search_path = one; UPDATE item SET v = 'x'; ROLLBACK TO a; \
               UPDATE item SET v = 'z'; SET LOCAL search_path = two; SELECT * FROM undo_log";
    let mut tx = f.pool.begin_in(xid(9)).await.expect("begin");
    sqlx::raw_sql(all).execute(&mut tx).await.expect("runs");
    tx.commit().await.expect("commit");
    assert_eq!(items(&f).await, after(0));
    f.roll_back(xid(9), 1).await.expect("undone");
    assert_eq!(items(&f).await, before);
    let statements = ["SET LOCAL search_path = one, pg_catalog", UPDATE];
    let refused = f.branch(xid(10), &statements).await.expect_err("hidden");
    assert!(
        refused.to_string().contains("pg_catalog after"),
        "{refused}"
    );
}

#[tokio::test]
async fn branch_can_shorten_lock_timeout_but_not_extend_it() {
    let f = Fixture::new("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)").await;
    let mut tx = f.pool.begin_in(xid(1)).await.expect("begin");
    for (sql, shorter) in [
        ("SET LOCAL lock_timeout = '70ms'", true),
        ("SET LOCAL lock_timeout = 0", false),
        ("SET LOCAL lock_timeout TO '1h'", false),
        ("SELECT set_config('lock_timeout', '0', true)", false),
        ("SET LOCAL lock_timeout TO '70ms'", true),
    ] {
        sqlx::query(sql).execute(&mut tx).await.expect(sql);
        let now: String = sqlx::query_scalar("SHOW lock_timeout")
            .fetch_one(&mut tx)
            .await
            .expect("readable");
        assert_eq!(now == "70ms", shorter, "{sql}: {now}");
        assert!(now.ends_with("ms") || now.ends_with('s'), "{sql}: {now}");
    }
    let mut other = f.pool.plain().begin().await.expect("begin");
    sqlx::query("DELETE FROM t")
        .execute(&mut *other)
        .await
        .expect("locked");
    let error = sqlx::query("DELETE FROM t").execute(&mut tx).await;
    let error = error.expect_err("locked");
    assert!(matches!(
        Error::from_sqlx(&error),
        Some(Error::LocalLockTimedOut { .. })
    ));
}

#[tokio::test]
async fn local_settings_do_not_outlive_the_branch() {
    let f = Fixture::with("CREATE TABLE t (id int PRIMARY KEY, who text)", |builder| {
        builder.max_connections(1)
    })
    .await;
    let mut tx = f.pool.begin_in(xid(1)).await.expect("begin");
    sqlx::query("SELECT set_config('app.user', $1, true)")
        .bind("ann")
        .execute(&mut tx)
        .await
        .expect("set");
    sqlx::query("INSERT INTO t VALUES (1, current_setting('app.user'))")
        .execute(&mut tx)
        .await
        .expect("written");
    tx.commit().await.expect("commit");
    assert_eq!(f.dump("t").await, ["(1,ann)"]);
    let left: Option<String> =
        sqlx::query_scalar("SELECT nullif(current_setting('app.user', true), '')")
            .fetch_one(f.pool.plain())
            .await
            .expect("readable");
    assert_eq!(left, None);
}
