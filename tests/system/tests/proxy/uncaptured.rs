//! Checks that changes which the capture misses or could not undo do not commit, while ordinary
//! work does.

use accede_rm_agent::schema;
use anyhow::Result;

use crate::{
    fixture::{Fixture, TAKE},
    route::{Route, Routes},
};

const TABLES: &str = "
CREATE EXTENSION lo;
CREATE TABLE document (id int PRIMARY KEY, body lo);
CREATE TRIGGER tidy BEFORE UPDATE OR DELETE ON document FOR EACH ROW EXECUTE FUNCTION lo_manage(body);
INSERT INTO document VALUES (1, lo_from_bytea(0, 'contract'));
CREATE TABLE session (id int PRIMARY KEY, seen int);
CREATE TABLE cart (id int PRIMARY KEY, session int REFERENCES session ON DELETE CASCADE);
CREATE TABLE trail (product int REFERENCES stock);
CREATE TABLE late (cart int);
INSERT INTO session VALUES (1), (2);
INSERT INTO cart VALUES (1, 1);
INSERT INTO late VALUES (1);
CREATE FUNCTION run(text) RETURNS int LANGUAGE plpgsql AS 'BEGIN EXECUTE $1; RETURN 1; END'";

async fn fixture() -> Result<Fixture> {
    let f = Fixture::new().await?;
    f.client().await?.ok(&[TABLES]).await?;
    schema::capture(&f.url, &["session", "trail", "late"].map(String::from)).await?;
    Ok(f)
}

/// Runs each statement inside a function, which hides it from the proxy and the library.
async fn hidden(route: &Route, xid: accede_proto::Xid, texts: &[&str]) -> sqlx::Result<()> {
    let mut local = route.begin(xid).await?;
    for text in texts {
        local
            .run(&format!("SELECT run($text${text}$text$)"))
            .await?;
    }
    local.commit().await
}

#[tokio::test]
async fn effects_in_functions_that_cannot_be_undone_are_refused_with_a_reason() -> Result<()> {
    let f = fixture().await?;
    let (routes, before) = (Routes::new(&f).await?, f.rows().await?);
    let restore = "SELECT set_config('accede.xid', current_setting('test.xid'), true)";
    let keep = "SELECT set_config('test.xid', current_setting('accede.xid'), true)";
    let triggers = "ALTER TABLE stock ENABLE ALWAYS TRIGGER accede_capture_update";
    let cases: &[(&[&str], &str)] = &[
        (&["DELETE FROM document"], "large object"),
        (
            &["SELECT lo_put(body, 0, 'x') FROM document"],
            "large object",
        ),
        (&["SELECT lo_unlink(body) FROM document"], "large object"),
        (
            &[keep, "SET LOCAL accede.xid = ''", TAKE, restore],
            "accede.xid was changed",
        ),
        (
            &[
                "ALTER TABLE stock DISABLE TRIGGER accede_capture_update",
                TAKE,
                triggers,
            ],
            "altered",
        ),
        (&["DROP TABLE keyless"], ""),
        (&["ALTER SEQUENCE orders_id_seq RESTART 77"], "altered"),
        (&["CREATE VIEW v AS SELECT 1"], "was created"),
        (&["DELETE FROM session WHERE id = 1"], "cart_session_fkey"),
        (
            &[
                "INSERT INTO stock VALUES (9, 1)",
                "INSERT INTO trail VALUES (9)",
            ],
            "trail_product_fkey",
        ),
    ];
    for route in &routes.both {
        for (texts, reason) in cases {
            let error = hidden(route, f.begin().await?, texts)
                .await
                .expect_err(texts[0]);
            assert!(
                error.to_string().contains(reason),
                "{route:?} {texts:?}: {error}"
            );
        }
    }
    let cascade = "ALTER TABLE late ADD FOREIGN KEY (cart) REFERENCES cart ON DELETE CASCADE";
    f.client().await?.ok(&[cascade]).await?;
    for route in &routes.both {
        let error = hidden(route, f.begin().await?, &["DELETE FROM cart"])
            .await
            .expect_err("a cascade");
        assert!(
            error.to_string().contains("late_cart_fkey"),
            "{route:?}: {error}"
        );
    }
    assert_eq!(f.rows().await?, before);
    let left = "SELECT length(lo_get(body)) + (SELECT count(*) FROM late) FROM document";
    assert_eq!(f.number(left).await?, 9);
    Ok(())
}

#[tokio::test]
async fn ordinary_work_in_functions_is_undone() -> Result<()> {
    let f = fixture().await?;
    let (routes, before) = (Routes::new(&f).await?, f.rows().await?);
    let long = format!("{TAKE} -- {}", "x".repeat(100_000));
    let cases: &[&[&str]] = &[
        &[
            "LOCK TABLE keyless",
            "LOCK TABLE stock IN EXCLUSIVE MODE",
            TAKE,
        ],
        &[
            "CREATE TEMP TABLE t (id serial PRIMARY KEY, a text)",
            TAKE,
            "DROP TABLE t",
        ],
        &[&long],
        &[
            "CREATE TEMP TABLE p (id int PRIMARY KEY)",
            "CREATE TEMP TABLE q (id int REFERENCES p)",
            TAKE,
            "DROP TABLE p, q",
        ],
        &[TAKE, "SELECT lo_get(body) FROM document"],
        &[
            "INSERT INTO stock VALUES (9, 1)",
            "INSERT INTO trail VALUES (2)",
        ],
        &[
            TAKE,
            "DELETE FROM cart",
            "UPDATE session SET seen = 1",
            "DELETE FROM session WHERE id = 2",
        ],
        &[TAKE, "TRUNCATE visits"],
    ];
    for route in &routes.both {
        for texts in cases {
            let xid = f.begin().await?;
            let committed = hidden(route, xid, texts).await;
            assert!(
                committed.is_ok(),
                "{route:?} {:.80?}: {committed:?}",
                texts[0].get(..60)
            );
            assert_ne!(f.rows().await?, before);
            f.roll_back(xid).await?;
            assert_eq!(f.rows().await?, before);
        }
    }
    Ok(())
}

#[tokio::test]
async fn commit_is_refused_if_capture_triggers_were_disabled_after_its_snapshot() -> Result<()> {
    let f = fixture().await?;
    let routes = Routes::new(&f).await?;
    let Route::Library(pool) = &routes.both[1] else {
        unreachable!("the second route is the library");
    };
    let before = f.rows().await?;
    let begin = "BEGIN ISOLATION LEVEL REPEATABLE READ";
    let (xid, mut direct) = (f.begin().await?, f.client().await?);
    let mut client = routes.proxy.client_in(xid).await?;
    client
        .ok(&[begin, TAKE, "COMMIT", begin, "SELECT 1"])
        .await?;
    // The proxy's refusal rolls its transaction back, so the library has its own, and its own row.
    let context = accede_link::context::TransactionContext::new(f.begin().await?);
    let mut transaction =
        accede_link::context::scope(Some(context), pool.begin_with(begin)).await?;
    sqlx::query("SELECT 1").execute(&mut *transaction).await?;
    direct
        .ok(&["ALTER TABLE stock DISABLE TRIGGER USER"])
        .await?;

    sqlx::query("SELECT run($1)")
        .bind("UPDATE stock SET count = 0 WHERE product = 2")
        .execute(&mut *transaction)
        .await?;
    let error = transaction
        .commit()
        .await
        .expect_err("the write was not captured");
    assert!(
        error.to_string().contains("accede schema capture"),
        "{error}"
    );
    client.ok(&[TAKE]).await?;
    assert_eq!(client.run("COMMIT").await?, "error 0A000, idle");
    assert!(
        client.error.contains("accede schema capture"),
        "{}",
        client.error
    );
    f.roll_back(xid).await?;
    assert_eq!(f.rows().await?, before);
    Ok(())
}

#[tokio::test]
async fn write_right_after_a_column_rename_is_undone_correctly() -> Result<()> {
    let f = Fixture::new().await?;
    let (proxy, first, second) = (f.proxy(&[]).await?, f.begin().await?, f.begin().await?);
    proxy.client_in(first).await?.ok(&[TAKE]).await?;
    f.roll_back(first).await?;
    f.client()
        .await?
        .ok(&["ALTER TABLE stock RENAME count TO left_over"])
        .await?;
    let mut client = proxy.client_in(second).await?;
    client.ok(&["UPDATE stock SET left_over = 0"]).await?;
    f.roll_back(second).await?;
    assert_eq!(f.number("SELECT sum(left_over) FROM stock").await?, 800);
    Ok(())
}

/// No other session can read the definition of a locked table, and the proxy has not cached it yet.
#[tokio::test]
async fn write_to_an_exclusively_locked_table_succeeds_or_fails_without_hanging() -> Result<()> {
    let f = fixture().await?;
    let (proxy, before, xid) = (f.proxy(&[]).await?, f.rows().await?, f.begin().await?);
    let mut client = proxy.client_in(xid).await?;
    for unforeseen in [
        [
            "SELECT run('LOCK TABLE orders')",
            "UPDATE orders SET total = 0",
        ],
        ["LOCK TABLE event", "DELETE FROM event"],
    ] {
        let mut client = proxy.client_in(f.begin().await?).await?;
        client.ok(&["BEGIN"]).await?;
        client.ok(&unforeseen).await?;
        assert_eq!(client.run("COMMIT").await?, "error 0A000, idle");
        assert!(
            client.error.contains("IN EXCLUSIVE MODE"),
            "{}",
            client.error
        );
    }
    let missing = "DELETE FROM stock WHERE product = 99";
    client
        .ok(&["BEGIN", "LOCK TABLE stock", missing, TAKE, "COMMIT"])
        .await?;
    assert_eq!(f.count().await?, 99);
    f.roll_back(xid).await?;
    assert_eq!(f.rows().await?, before);
    Ok(())
}
