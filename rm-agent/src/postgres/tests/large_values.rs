//! Tests that an UPDATE neither reads nor records the large values that it leaves alone.

use sqlx::Postgres;

use super::{
    Fixture, captured,
    suite::{
        large::{COUNT, assert_large_values_survive, pages},
        run,
    },
    xid,
};

/// Switches the capture on for the rest of a branch.
const CAPTURE: &str = "DO $$ BEGIN END $$";

#[tokio::test]
async fn values_that_the_capture_leaves_out_are_restored() {
    for change in [
        "",
        "CREATE UNIQUE INDEX ON page (slug, md5(body))",
        "CREATE UNIQUE INDEX ON page (lower(slug)); ALTER TABLE page ADD gone text; ALTER TABLE page DROP gone",
        "ALTER TABLE page ADD CHECK (body <> summary || 'y') NOT VALID",
        "ALTER TABLE page ALTER body SET STORAGE MAIN, SET (toast_tuple_target = 8000)",
    ] {
        let f = captured(&format!("{}; {change}", pages::<Postgres>()), &[]).await;
        assert_large_values_survive(&f, &[CAPTURE]).await;
    }
}

#[tokio::test]
async fn capture_takes_over_the_rows_of_a_parsed_update() {
    let f = captured(&pages::<Postgres>(), &[]).await;
    assert_large_values_survive(&f, &[COUNT, CAPTURE]).await;
}

#[tokio::test]
async fn full_images_get_whole_rows_from_the_capture() {
    let f = Fixture::with(&pages::<Postgres>(), |builder| builder.full_images()).await;
    let installed = crate::schema::capture(&f.url, &[]).await;
    installed.expect("the capture is installed");
    assert_large_values_survive(&f, &[CAPTURE]).await;
}

#[tokio::test]
async fn update_does_not_read_the_values_that_it_leaves_alone() {
    const READ: &str = "SELECT pg_stat_get_xact_blocks_fetched(reltoastrelid) FROM pg_class WHERE relname = 'page'";
    let f = Fixture::with(&pages::<Postgres>(), |builder| {
        builder.allow_function("pg_stat_get_xact_blocks_fetched")
    })
    .await;
    let installed = crate::schema::capture(&f.url, &[]).await;
    installed.expect("the capture is installed");
    for first in ["SELECT 1", CAPTURE] {
        let mut branch = f.pool.begin_in(xid(1)).await.expect("begins");
        run(&mut *branch, first).await.expect(first);
        let mut blocks = Vec::new();
        for sql in [
            "UPDATE page SET summary = body WHERE id = 1",
            "UPDATE page SET views = 1 WHERE id = 1",
            "UPDATE page SET views = 1 WHERE id = 2",
            "SELECT views FROM page FOR UPDATE",
        ] {
            run(&mut *branch, sql).await.expect(sql);
            let read = sqlx::query_scalar::<_, i64>(READ).fetch_one(&mut *branch);
            blocks.push(read.await.expect("reads"));
        }
        assert!(
            blocks[0] > 0 && blocks[0] == blocks[3],
            "{first}: {blocks:?}"
        );
        branch.rollback().await.expect("rolls back");
    }
}

#[tokio::test]
async fn value_that_a_trigger_changes_is_recorded() {
    for body in [
        "NEW.body := 'changed'; RETURN NEW",
        "RETURN jsonb_populate_record(NEW, jsonb_build_object('bo' || 'dy', 'changed'))",
    ] {
        let f = Fixture::new(&format!(
            "{}; CREATE FUNCTION edit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {body}; END $$;
             CREATE TRIGGER edit BEFORE UPDATE ON page FOR EACH ROW EXECUTE FUNCTION edit()",
            pages::<Postgres>()
        ))
        .await;
        let before = f.dump("page").await;
        f.branch(xid(1), &[COUNT]).await.expect(body);
        f.roll_back(xid(1), 1).await.expect(body);
        assert!(f.dump("page").await == before, "{body}");
    }
}

#[tokio::test]
async fn update_that_was_planned_before_a_migration_loses_no_value() {
    const TRIGGER: &str = "CREATE FUNCTION edit() RETURNS trigger LANGUAGE plpgsql
        AS 'BEGIN NEW.body := NEW.body || 1; RETURN NEW; END';
        CREATE TRIGGER edit BEFORE UPDATE ON page FOR EACH ROW EXECUTE FUNCTION edit()";
    const SWAP: &str =
        "ALTER TABLE page RENAME body TO old; ALTER TABLE page RENAME summary TO body;
        ALTER TABLE page RENAME old TO summary";
    const EXTEND: &str = "UPDATE page SET summary = summary || 1 WHERE id = 1";
    for migration in [TRIGGER, SWAP] {
        let f = Fixture::new(&pages::<Postgres>()).await;
        f.branch(xid(1), &[EXTEND]).await.expect("is planned");
        f.registrar.end(xid(1));
        f.execute(migration).await;
        let before = f.dump("page").await;
        if let Err(error) = f.branch(xid(2), &[EXTEND]).await {
            assert!(crate::is_retryable(&error), "{error}");
            f.branch(xid(2), &[EXTEND]).await.expect(migration);
        }
        f.roll_back(xid(2), 1).await.expect(migration);
        assert!(f.dump("page").await == before, "{migration}");
    }
}

#[tokio::test]
async fn undo_does_not_read_the_values_that_an_update_has_left_alone() {
    // The text of these numbers would exceed PostgreSQL's limit of 1 GB, so reading them fails.
    let f = Fixture::new(
        "CREATE TABLE page (id int PRIMARY KEY, views int, body jsonb);
         INSERT INTO page SELECT 1, 0, to_jsonb(array_agg(n * 1e131000)) FROM generate_series(1, 9000) n",
    )
    .await;
    f.branch(xid(1), &[COUNT]).await.expect("commits");
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.number("SELECT sum(views) FROM page").await, 0);
}

#[tokio::test]
async fn new_row_after_a_suppressed_update_is_recorded_whole() {
    let f = Fixture::new(&format!(
        "{}; CREATE TRIGGER quiet BEFORE UPDATE ON page
           FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()",
        pages::<sqlx::Postgres>()
    ))
    .await;
    let before = f.dump("page").await;
    let upsert = "INSERT INTO page VALUES (4, 'd', 0, ''), (5, 'e', 0, REPEAT('x', 1500)) \
                  ON CONFLICT (id) DO UPDATE SET views = excluded.views";
    f.branch(xid(1), &[upsert]).await.expect("commits");
    f.roll_back(xid(1), 1).await.expect("undone");
    assert!(f.dump("page").await == before);
}
