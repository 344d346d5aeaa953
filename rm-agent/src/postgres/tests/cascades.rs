//! Tests foreign key actions that only PostgreSQL has, as a role that cannot disable triggers.

use accede_test_servers::postgres;

use super::{Fixture, inside, unprivileged, xid};
use crate::global_lock;

const SCHEMA: &str = "
CREATE TABLE team (tenant int, id int, boss int, PRIMARY KEY (tenant, id));
CREATE TABLE member (id int PRIMARY KEY, tenant int NOT NULL, team int,
  FOREIGN KEY (tenant, team) REFERENCES team ON DELETE CASCADE);
CREATE TABLE desk (id int PRIMARY KEY, tenant int NOT NULL, team int,
  FOREIGN KEY (tenant, team) REFERENCES team ON DELETE SET NULL (team));
CREATE TABLE task (id int, year int, owner int DEFAULT 0 REFERENCES member ON DELETE SET DEFAULT,
  PRIMARY KEY (id, year)) PARTITION BY LIST (year);
CREATE TABLE task_old PARTITION OF task FOR VALUES IN (2020);
CREATE TABLE task_new PARTITION OF task DEFAULT;
CREATE TABLE step (id int PRIMARY KEY, task int, year int,
  FOREIGN KEY (task, year) REFERENCES task ON DELETE CASCADE);
INSERT INTO team VALUES (1, 1, 1), (1, 2, 1); INSERT INTO member VALUES (0, 1, NULL), (1, 1, 1);
ALTER TABLE team ADD FOREIGN KEY (boss) REFERENCES member ON DELETE CASCADE;
INSERT INTO desk VALUES (1, 1, 2); INSERT INTO task VALUES (1, 2020, 1), (1, 2021, 1);
INSERT INTO step VALUES (1, 1, 2020), (2, 1, 2021);";

const TABLES: &[&str] = &["team", "member", "desk", "task", "step"];

fn schema() -> String {
    if postgres::is_14() {
        SCHEMA.replace("SET NULL (team)", "CASCADE")
    } else {
        SCHEMA.to_owned()
    }
}

#[tokio::test]
async fn cascading_deletes_through_cycles_defaults_and_partitions_are_undone() {
    let (f, ..) = unprivileged(&schema(), |builder| builder).await;
    let before = f.dumps(TABLES).await;
    for (number, (sql, rows)) in (1..).zip([
        ("DELETE FROM team WHERE id = $1 RETURNING id + $1", 1),
        ("DELETE FROM task t WHERE year = 2019 + $1 -- one partition\nRETURNING t.id", 1),
        // The condition chooses another row each time that it is evaluated.
        ("DELETE FROM team WHERE id = (SELECT id FROM team ORDER BY random() LIMIT $1) RETURNING id", 1),
        ("DELETE FROM task USING member m WHERE m.id = owner AND m.id = $1 RETURNING m.id", 2),
    ]) {
        let delete = sqlx::query_scalar::<_, i32>(sql).bind(1).fetch_all(&f.pool);
        assert_eq!(inside(xid(number), delete).await.expect(sql).len(), rows);
        assert_ne!(f.dumps(TABLES).await, before, "{sql}");
        f.roll_back(xid(number), 1).await.expect(sql);
        assert_eq!(f.dumps(TABLES).await, before, "{sql}");
        f.registrar.release();
    }
}

/// Foreign keys ignore row-level security, so they change rows that the role cannot see.
#[tokio::test]
async fn cascade_into_rows_hidden_by_row_security_needs_capture() {
    let hide = "ALTER TABLE step ENABLE ROW LEVEL SECURITY";
    let (f, admin, _) = unprivileged(&format!("{} {hide}", schema()), |builder| builder).await;
    let connect = || Fixture::connect(f.url.clone(), |builder| builder.undo_url(&admin.url));
    let delete = ["DELETE FROM task"];
    let error = connect().await.branch(xid(1), &delete).await;
    let error = error.expect_err("hidden rows").to_string();
    assert!(error.contains("accede schema capture"), "{error}");
    crate::schema::capture(&admin.url, &[])
        .await
        .expect("installed");
    let (f, before) = (connect().await, admin.dumps(TABLES).await);
    f.branch(xid(1), &delete).await.expect("captured");
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(admin.dumps(TABLES).await, before);
}

#[tokio::test]
async fn write_under_global_lock_is_refused_if_its_cascade_or_do_block_hits_locked_row() {
    let f = super::captured(&schema(), &[]).await;
    let change = ["UPDATE step SET id = 9 WHERE id = 1"];
    f.branch(xid(1), &change).await.expect("commits");
    for sql in ["DELETE FROM task", "DO $$ BEGIN DELETE FROM step; END $$"] {
        let error = global_lock(sqlx::query(sql).execute(&f.pool)).await;
        let error = error.expect_err(sql);
        assert!(
            matches!(super::suite::own(&error), crate::Error::Refused(_)),
            "{error}"
        );
    }
    f.roll_back(xid(1), 1).await.expect("undone");
}
