//! Checks that no write builds on a value that was undone, through the proxy or with the library.
//!
//! A search returns such a value unprotected only in a cycle, or with `--reads nowait`.

use accede_proto::{Xid, v1::Status};
use accede_rm_agent::{Error, is_retryable};
use anyhow::Result;

use crate::{
    fixture::{Fixture, NOWAIT, TAKE},
    route::{Route, Routes},
};

const READ: &str = "SELECT count FROM stock WHERE product = 1";
const SET_600: &str = "UPDATE stock SET count = 600 WHERE product = 1";
const SET_599: &str = "UPDATE stock SET count = 599 WHERE product = 1";

fn assert_stale<T: std::fmt::Debug>(result: sqlx::Result<T>, route: &Route) {
    let error = result.expect_err("the write builds on an undone value");
    assert!(is_retryable(&error), "{route:?}: {error}");
    assert!(
        error.to_string().contains("read again"),
        "{route:?}: {error}"
    );
}

/// Begins a writer, and a reader whose searches go ahead of it because the writer waits for the reader.
async fn writer_and_reader(f: &Fixture, route: &Route) -> Result<(Xid, Xid)> {
    let (writer, reader) = (f.begin().await?, f.begin().await?);
    let id = f
        .number("SELECT max(id) FROM (SELECT id FROM event UNION SELECT 1000) ids")
        .await?
        + 1;
    route
        .run(reader, &format!("INSERT INTO event VALUES ({id}, 2)"))
        .await?;
    route
        .run(writer, &format!("SELECT FROM event WHERE id = {id}"))
        .await?;
    f.until_awaited(reader).await?;
    Ok((writer, reader))
}

#[tokio::test]
async fn write_after_reading_an_undone_value_fails_and_its_retry_succeeds() -> Result<()> {
    let f = Fixture::new().await?;
    let routes = Routes::new(&f).await?;
    let writes = [
        SET_599,
        "UPDATE stock SET count = 100 WHERE product = 1",
        "DELETE FROM stock WHERE product = 1",
        "INSERT INTO stock VALUES (1, 599) ON CONFLICT (product) DO UPDATE SET count = 599",
    ];
    for (route, write) in routes
        .both
        .iter()
        .flat_map(|route| writes.map(|write| (route, write)))
    {
        let (first, second) = writer_and_reader(&f, route).await?;
        route.run(first, SET_600).await?;
        let mut local = route.begin(second).await?;
        local
            .run("SELECT id::int FROM customer WHERE id = 1 FOR UPDATE")
            .await?;
        assert_eq!(local.run(READ).await?.numbers, [600]);
        f.roll_back(first).await?;
        local.run(write).await?;
        assert_stale(local.commit().await, route);
        assert_eq!(f.count().await?, 100);

        let mut local = route.begin(second).await?;
        assert_eq!(local.run(READ).await?.numbers, [100]);
        local.run(write).await?;
        local.commit().await?;
        f.roll_back(second).await?;
    }
    Ok(())
}

#[tokio::test]
async fn stale_read_is_detected_even_if_the_same_value_is_written_again() -> Result<()> {
    let f = Fixture::new().await?;
    let routes = Routes::new(&f).await?;
    let checked = "UPDATE stock SET count = 0 WHERE product = 1 AND count = 99";
    for route in &routes.both {
        let ((first, reader), third) = (writer_and_reader(&f, route).await?, f.begin().await?);
        route.run(first, TAKE).await?;
        assert_eq!(route.run(reader, READ).await?.numbers, [99]);
        // Occupy the pooled connection that ran the read, so that the write runs on another
        // connection.
        let _taken = route.begin(f.begin().await?).await?;
        f.roll_back(first).await?;
        route.run(third, TAKE).await?;
        assert_eq!(f.commit(third).await?, Status::Committed);
        assert_stale(route.run(reader, checked).await, route);
        f.client()
            .await?
            .ok(&["UPDATE stock SET count = 100"])
            .await?;
    }
    Ok(())
}

#[tokio::test]
async fn stale_read_check_allows_writes_to_other_rows_and_to_rows_read_after_the_undo() -> Result<()>
{
    let f = Fixture::new().await?;
    let routes = Routes::new(&f).await?;
    for route in &routes.both {
        let ((first, early), late) = (writer_and_reader(&f, route).await?, f.begin().await?);
        route.run(first, SET_600).await?;
        route.run(early, READ).await?;
        route
            .run(late, "UPDATE stock SET count = 1 WHERE product = 3")
            .await?;
        f.roll_back(first).await?;
        route
            .run(early, "UPDATE stock SET count = 1 WHERE product = 2")
            .await?;
        route.run(late, READ).await?;
        route.run(late, SET_599).await?;
        f.roll_back(early).await?;
        f.roll_back(late).await?;
    }
    Ok(())
}

#[tokio::test]
async fn library_retries_only_closures_that_read_the_value_again() -> Result<()> {
    let f = Fixture::new().await?;
    let routes = Routes::new(&f).await?;
    let route @ Route::Library(pool) = &routes.both[1] else {
        unreachable!("the second route is the library");
    };
    // Each closure's statements, and whether it succeeds after an earlier read of an undone value.
    let closures: [(&[&str], bool); 4] = [
        (&["SELECT id FROM customer FOR UPDATE", SET_599], false),
        (&[TAKE], true),
        (&[READ, SET_599], true),
        (&[SET_599], false),
    ];
    for (statements, succeeds) in closures {
        let (first, second) = writer_and_reader(&f, route).await?;
        route.run(first, SET_600).await?;
        route.run(second, READ).await?;
        f.roll_back(first).await?;
        let run = pool.run(|transaction| {
            Box::pin(async move {
                for sql in statements {
                    sqlx::query(*sql).execute(&mut *transaction).await?;
                }
                Ok::<_, sqlx::Error>(())
            })
        });
        let context = accede_link::context::TransactionContext::new(second);
        let result = accede_link::context::scope(Some(context), run).await;
        let error = result.as_ref().err().and_then(Error::from_sqlx);
        let names_first =
            matches!(error, Some(Error::StaleRead { undone, .. }) if *undone == first);
        assert_eq!(
            (result.is_ok(), names_first),
            (succeeds, !succeeds),
            "{statements:?}: {result:?}"
        );
        f.roll_back(second).await?;
    }
    Ok(())
}

#[tokio::test]
async fn stale_read_check_needs_only_the_insert_privilege_on_undo_log() -> Result<()> {
    let f = Fixture::new().await?;
    let role = format!("service_{}", crate::fixture::port_and_database(&f.url)?.1);
    let grants = format!(
        "CREATE ROLE {role}; GRANT INSERT ON undo_log TO {role}; GRANT ALL ON stock TO {role}"
    );
    f.client().await?.ok(&[&grants]).await?;
    let (proxy, first, second) = (f.proxy(NOWAIT).await?, f.begin().await?, f.begin().await?);
    proxy.client_in(first).await?.ok(&[SET_600]).await?;
    let mut client = proxy.client_in(second).await?;
    client.ok(&[&format!("SET ROLE {role}"), READ]).await?;
    f.roll_back(first).await?;
    assert_eq!(client.run(SET_599).await?, "error 40001, idle");
    assert!(
        client.error.contains(&first.to_string()),
        "{}",
        client.error
    );
    client.ok(&[READ, TAKE]).await
}

#[tokio::test]
async fn retrying_one_stale_row_does_not_clear_the_check_for_another() -> Result<()> {
    let f = Fixture::new().await?;
    let routes = Routes::new(&f).await?;
    let other = "UPDATE stock SET count = 599 WHERE product = 2";
    // A write can also return rows that other transactions have changed.
    let read =
        "UPDATE customer SET email = email WHERE id = 1 RETURNING (SELECT max(count) FROM stock)";
    for route in &routes.both {
        let (first, second) = writer_and_reader(&f, route).await?;
        route.run(first, "UPDATE stock SET count = 600").await?;
        assert_eq!(route.run(second, read).await?.numbers, [600]);
        f.roll_back(first).await?;
        for write in [SET_599, other] {
            assert_stale(route.run(second, write).await, route);
            route.run(second, READ).await?;
            route.run(second, write).await?;
        }
        f.roll_back(second).await?;
    }
    Ok(())
}

#[tokio::test]
async fn stale_read_is_detected_under_a_repeatable_read_snapshot_older_than_the_undo() -> Result<()>
{
    let f = Fixture::new().await?;
    let database = crate::fixture::port_and_database(&f.url)?.1;
    let level =
        format!("ALTER DATABASE {database} SET default_transaction_isolation = 'repeatable read'");
    f.client().await?.ok(&[&level]).await?;
    let routes = Routes::new(&f).await?;
    for route in &routes.both {
        let (first, second) = writer_and_reader(&f, route).await?;
        route
            .run(first, "INSERT INTO stock VALUES (9, 600)")
            .await?;
        let mut local = route.begin(second).await?;
        local
            .run("SELECT count FROM stock WHERE product = 9")
            .await?;
        f.roll_back(first).await?;
        local
            .run(
                "INSERT INTO stock VALUES (9, 599) ON CONFLICT (product) DO UPDATE SET count = 599",
            )
            .await?;
        assert_stale(local.commit().await, route);
    }
    Ok(())
}

#[tokio::test]
async fn write_is_refused_only_if_an_earlier_read_could_have_seen_the_undone_transaction()
-> Result<()> {
    let f = Fixture::new().await?;
    let objects = "CREATE VIEW counts AS SELECT count FROM stock;
        CREATE FUNCTION fewest() RETURNS int STABLE LANGUAGE sql AS 'SELECT min(count) FROM stock'";
    f.client().await?.ok(&[objects]).await?;
    let routes = Routes::new(&f).await?;
    let reads = [
        ("SELECT id::int FROM customer", false),
        ("SELECT 1 AS stock", false),
        ("UPDATE stock SET count = 5 WHERE product = 3", false),
        ("SELECT count FROM stock WHERE product = 2", false),
        (READ, true),
        // The undone transaction has copied the value into this table.
        ("SELECT id FROM event", true),
        ("SELECT count FROM counts", true),
        ("SELECT fewest()", true),
        (
            "SELECT (SELECT min(count) FROM stock) FROM customer WHERE id = 1 FOR UPDATE",
            true,
        ),
    ];
    for route in &routes.both {
        for (read, is_refused) in reads {
            let (first, second) = writer_and_reader(&f, route).await?;
            route.run(first, SET_600).await?;
            route
                .run(first, "INSERT INTO event VALUES (600, 1)")
                .await?;
            route.run(second, read).await?;
            f.roll_back(first).await?;
            let written = route.run(second, SET_599).await;
            assert_eq!(
                written.is_err(),
                is_refused,
                "{route:?} {read}: {written:?}"
            );
            if is_refused {
                assert_stale(written, route);
            }
            f.roll_back(second).await?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn read_still_counts_after_its_statement_has_run_again_behind_the_undo() -> Result<()> {
    let f = Fixture::new().await?;
    let (proxy, first, second) = (f.proxy(NOWAIT).await?, f.begin().await?, f.begin().await?);
    let copy = |product| format!("UPDATE stock SET count = ({READ}) WHERE product = {product}");
    proxy.client_in(first).await?.ok(&[SET_600]).await?;
    let mut client = proxy.client_in(second).await?;
    client.ok(&["BEGIN", &copy(2)]).await?;
    client.query(&copy(1)).send().await?;
    f.until_queued(second, 1).await?;
    f.roll_back(first).await?;
    assert_eq!(client.answer().await?, "UPDATE 1, open");
    assert_eq!(client.run("COMMIT").await?, "error 40001, idle");
    assert!(client.error.contains("read again"), "{}", client.error);
    Ok(())
}

#[tokio::test]
async fn first_read_of_a_table_after_the_undo_is_not_stale_for_an_earlier_read_of_another()
-> Result<()> {
    let f = Fixture::new().await?;
    let routes = Routes::new(&f).await?;
    for route in &routes.both {
        let (first, second, barrier) = (f.begin().await?, f.begin().await?, f.begin().await?);
        route.run(first, SET_600).await?;
        let mut local = route.begin(second).await?;
        local.run("SELECT id::int FROM customer").await?;
        f.roll_back(first).await?;
        // Once this has had its turn, the agent has heard of the rollback.
        route.run(barrier, &format!("{READ} FOR UPDATE")).await?;
        local.run(READ).await?;
        local.run(SET_599).await?;
        local.commit().await?;
        f.roll_back(second).await?;
    }
    Ok(())
}
