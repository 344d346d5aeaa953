//! Checks that a statement waits for the undecided rows that match its search, and for no others. The
//! writer and the searcher use different agents.

mod generated;
mod numbers;
mod ordinary;
mod shop;

use accede_proto::v1::Status;
use accede_rm_agent::limits::SEARCH_PATIENCE;
use accede_tests::clock;
use anyhow::{Result, bail, ensure};

use self::{
    generated::generated_requests_equal_a_direct_connection,
    numbers::{
        query_with_a_fixed_snapshot_leaves_the_wait_to_the_commit,
        requests_that_wait_for_one_writer_take_different_numbers,
    },
    ordinary::{
        load_and_save_never_keeps_an_undone_value,
        page_reads_at_once_and_cannot_save_an_undone_value,
        write_finds_a_row_that_a_rollback_restores,
    },
    shop::{Route, Server, Shop, Step, Style, step, steps},
};
use crate::fixture::{Fixture, TAKE};

const TABLES: &str = "
CREATE TABLE customer (id bigint PRIMARY KEY, balance bigint NOT NULL, name varchar(20));
INSERT INTO customer VALUES (1, 100, 'Ann'), (2, 200, 'Bob'), (3, 300, NULL);
CREATE TABLE orders (id bigint PRIMARY KEY, customer bigint, status varchar(10), total bigint,
    price decimal(6, 2), due date, paid_at timestamp NULL);
INSERT INTO orders VALUES (1, 1, 'new', 10, 1.5, '2027-01-01', NULL), (2, 2, 'new', 20, 2.5, '2027-02-01', NULL),
    (3, 2, 'paid', 30, 3.5, '2027-03-01', '2027-01-01 12:00:00');
CREATE TABLE ledger (id bigint PRIMARY KEY, amount bigint);
CREATE VIEW open_orders AS SELECT id, total FROM orders WHERE status = 'new'";

const PAY: &str = "UPDATE orders SET status = 'paid' WHERE id = 1";
const SPEND: &str = "UPDATE customer SET balance = 70 WHERE id = 1";
const BALANCE: &str = "SELECT balance FROM customer WHERE id = 1";

/// What the writer does, the search with its values, and whether they match.
type Case = (&'static [&'static str], &'static str, &'static [i64], bool);

const CASES: &[Case] = &[
    (
        &[SPEND],
        "SELECT balance FROM customer WHERE id = ?",
        &[1],
        true,
    ),
    (
        &[SPEND],
        "SELECT balance FROM customer WHERE id = ?",
        &[2],
        false,
    ),
    (
        &[SPEND],
        "SELECT id FROM customer WHERE name = 'Ann'",
        &[],
        false,
    ),
    (
        &[SPEND],
        "SELECT balance FROM customer WHERE name = 'Ann' FOR UPDATE",
        &[],
        true,
    ),
    (
        &[SPEND],
        "SELECT balance FROM customer WHERE lower(name) LIKE 'b%'",
        &[],
        false,
    ),
    (
        &[SPEND],
        "SELECT id FROM customer WHERE balance < ?",
        &[80],
        true,
    ),
    (
        &[SPEND],
        "SELECT id FROM customer WHERE balance BETWEEN ? AND ?",
        &[90, 110],
        true,
    ),
    (
        &[SPEND],
        "SELECT id FROM customer WHERE balance > ? ORDER BY id LIMIT ?",
        &[150, 5],
        false,
    ),
    (
        &[PAY],
        "SELECT count(*) FROM orders WHERE status = 'new' AND customer = ?",
        &[1],
        true,
    ),
    (
        &[PAY],
        "SELECT count(*) FROM orders WHERE status = 'new' AND customer = ?",
        &[2],
        false,
    ),
    (
        &[PAY],
        "SELECT id FROM orders WHERE status = 'new' AND price > 2 AND due > '2027-01-15'",
        &[],
        false,
    ),
    (
        &[PAY],
        "SELECT id FROM orders WHERE status = 'paid' AND paid_at IS NOT NULL",
        &[],
        false,
    ),
    (
        &[PAY],
        "SELECT total FROM open_orders ORDER BY id",
        &[],
        true,
    ),
    (
        &[SPEND],
        "SELECT total FROM open_orders ORDER BY id",
        &[],
        false,
    ),
    (
        &[PAY],
        "UPDATE orders SET total = total + ? WHERE status = 'new' AND customer = ?",
        &[1, 1],
        true,
    ),
    (
        &[PAY],
        "UPDATE orders SET total = total + ? WHERE status = 'new' AND customer = ?",
        &[1, 2],
        false,
    ),
    (
        &["DELETE FROM orders WHERE id = 1"],
        "DELETE FROM orders WHERE price < 2 AND due < '2027-01-15'",
        &[],
        true,
    ),
    (
        &["DELETE FROM orders WHERE id = 1"],
        "DELETE FROM orders WHERE price > 2 OR paid_at IS NOT NULL",
        &[],
        false,
    ),
    (
        &[SPEND],
        "INSERT INTO ledger VALUES (1, (SELECT balance FROM customer WHERE balance > ? AND id = 1))",
        &[80],
        true,
    ),
    (
        &[PAY, "UPDATE orders SET customer = 3 WHERE id = 1"],
        "SELECT id FROM orders WHERE status = 'new' AND customer < 2",
        &[],
        true,
    ),
    (
        &[SPEND],
        "SELECT balance FROM orders o JOIN customer c ON c.id = o.customer WHERE o.id = ?",
        &[1],
        true,
    ),
    (
        &[SPEND],
        "SELECT balance FROM orders o JOIN customer c ON c.id = o.customer WHERE o.id = ?",
        &[2],
        false,
    ),
    (
        &[
            "DELETE FROM orders WHERE id = 1",
            "DELETE FROM customer WHERE id = 1",
        ],
        "SELECT balance FROM orders o JOIN customer c ON c.id = o.customer WHERE total < 15 AND name LIKE 'A%'",
        &[],
        true,
    ),
    (
        &["INSERT INTO orders (id, customer) VALUES (4, 3)"],
        "SELECT c.id FROM customer c WHERE c.balance > ? AND NOT EXISTS (SELECT 1 FROM orders WHERE customer = c.id)",
        &[250],
        true,
    ),
    (
        &["INSERT INTO orders (id, customer) VALUES (4, 3)"],
        "SELECT c.id FROM customer c LEFT JOIN orders o ON o.customer = c.id WHERE c.balance < ? AND o.id IS NULL",
        &[250],
        false,
    ),
];

/// The two routes, as those of the writer and the searcher, in both orders.
fn pairs(shop: &Shop) -> [(&Route, &Route); 2] {
    let [library, proxy] = &shop.routes;
    [(library, proxy), (proxy, library)]
}

/// Begins a global transaction with one branch for each statement.
async fn undecided(shop: &Shop, route: &Route, statements: &[&str]) -> Result<accede_proto::Xid> {
    let (xid, writes) = (
        shop.begin().await?,
        Vec::from_iter(statements.iter().map(|sql| step(sql, &[]))),
    );
    route.run(Some(xid), Style::ALL[0], steps(&writes)).await?;
    Ok(xid)
}

/// The result of a search, which leaves the tables as they are.
async fn expected(shop: &Shop, search: &Step) -> Result<Vec<i64>> {
    let xid = shop.begin().await?;
    let results = shop.routes[0]
        .run(
            Some(xid),
            Style::ALL[0],
            steps(std::slice::from_ref(search)),
        )
        .await?;
    shop.roll_back(xid).await?;
    Ok(results.concat())
}

async fn check_cases(server: Server, tables: &str, cases: &[Case]) -> Result<()> {
    let shop = Shop::new(server, tables).await?;
    for (number, &(writes, sql, values, is_match)) in cases.iter().enumerate() {
        let (search, expected) = (
            step(sql, values),
            expected(&shop, &step(sql, values)).await?,
        );
        // Each case gets both routes, one of them with parameters.
        for (round, (writing, searching)) in pairs(&shop).into_iter().enumerate() {
            let style = Style::ALL[(number + 2 * round) % 4];
            let context = format!("{writes:?}, {sql}, {style:?}, {searching:?}");
            let (writer, searcher) = (
                undecided(&shop, writing, writes).await?,
                shop.begin().await?,
            );
            let sent = clock::now();
            let mut found = Box::pin(searching.run(
                Some(searcher),
                style,
                steps(std::slice::from_ref(&search)),
            ));
            let early = tokio::select! {
                awaited = shop.until_awaited(writer) => awaited.map(|()| None)?,
                found = &mut found => Some(found),
            };
            let is_slow = || clock::now() - sent >= SEARCH_PATIENCE;
            ensure!(
                early.is_none() == is_match || is_match && is_slow(),
                "{context}: {early:?}"
            );
            let (found, undone) = match early {
                Some(found) => (found, shop.roll_back(writer).await),
                None => tokio::join!(found, shop.roll_back(writer)),
            };
            undone?;
            match found {
                Ok(results) if results.concat() == expected => shop.roll_back(searcher).await?,
                // On a busy machine, the statement has stopped waiting before the rollback.
                Ok(_) if is_slow() => assert_eq!(
                    shop.commit(searcher).await?,
                    Status::RolledBack,
                    "{context}"
                ),
                Err(_) if is_slow() => shop.roll_back(searcher).await?,
                found => bail!("{context}: {found:?} instead of {expected:?}"),
            }
        }
    }
    Ok(())
}

#[tokio::test]
async fn query_that_shares_its_batch_with_begin_is_repeated_unseen() -> Result<()> {
    let f = Fixture::new().await?;
    let (proxy, read) = (
        f.proxy(&[]).await?,
        "SELECT count FROM stock WHERE product = 1",
    );
    for start in [&["BEGIN"][..], &["BEGIN", "SAVEPOINT a"]] {
        let (mut client, writer) = (proxy.client_in(f.begin().await?).await?, f.begin().await?);
        let batch = [start, &[read]].concat();
        let expected = client.pipeline(&batch).answer().await?;
        let messages = client.messages.clone();
        client.ok(&["COMMIT"]).await?;

        proxy.client_in(writer).await?.ok(&[TAKE]).await?;
        let sent = clock::now();
        client.pipeline(&batch).send().await?;
        f.until_awaited(writer).await?;
        f.roll_back(writer).await?;
        let is_slow = clock::now() - sent >= SEARCH_PATIENCE;
        let answer = client.answer().await?;
        assert!(
            is_slow || (&answer, &client.messages) == (&expected, &messages),
            "{answer}"
        );
    }
    Ok(())
}

async fn commit_waits_for_a_slow_writer_and_shares_its_fate(server: Server) -> Result<()> {
    let shop = Shop::new(server, TABLES).await?;
    for (commits, (writing, searching)) in [false, true].into_iter().zip(pairs(&shop)) {
        let (writer, searcher) = (
            undecided(&shop, writing, &[SPEND]).await?,
            shop.begin().await?,
        );
        let copy = [
            step(BALANCE, &[]),
            step("INSERT INTO ledger VALUES (1, 70)", &[]),
        ];
        assert_eq!(
            searching
                .run(Some(searcher), Style::ALL[0], steps(&copy))
                .await?[0],
            [70]
        );
        let commit = tokio::spawn(shop.decide(searcher, true));
        shop.until_awaited(writer).await?;
        let why = shop.accede(&["tx", "why", &searcher.to_string()]).await?;
        let wait = format!("rows of customer that match its search, behind transaction {writer}");
        ensure!(
            why.split_whitespace()
                .collect::<Vec<_>>()
                .join(" ")
                .contains(&wait),
            "{why}"
        );

        shop.decide(writer, commits).await?;
        commit.await??;
        assert_eq!(shop.ended(searcher).await?, shop.ended(writer).await?);
    }
    Ok(())
}

async fn requests_that_insert_and_then_count_both_commit(server: Server) -> Result<()> {
    let shop = Shop::new(server, TABLES).await?;
    let request = async |route: &Route, xid| {
        route
            .run(
                Some(xid),
                Style::ALL[0],
                steps(&[step("SELECT count(*) FROM ledger", &[])]),
            )
            .await?;
        shop.commit(xid).await
    };
    let [library, proxy] = &shop.routes;
    let first = undecided(&shop, library, &["INSERT INTO ledger VALUES (1, 1)"]).await?;
    let second = undecided(&shop, proxy, &["INSERT INTO ledger VALUES (2, 1)"]).await?;
    let outcomes = tokio::try_join!(request(library, first), request(proxy, second))?;
    assert_eq!(outcomes, (Status::Committed, Status::Committed));
    Ok(())
}

async fn search_for_its_own_prepared_rows_is_refused(server: Server) -> Result<()> {
    let shop = Shop::new(server, TABLES).await?;
    for (writing, searching) in pairs(&shop) {
        let xid = undecided(
            &shop,
            writing,
            &["INSERT INTO orders (id, customer) VALUES (4, 3)"],
        )
        .await?;
        let pay = async |customer| {
            let pay = step(
                "UPDATE orders SET status = 'paid' WHERE customer = ?",
                &[customer],
            );
            searching.run(Some(xid), Style::ALL[0], steps(&[pay])).await
        };
        assert_eq!(pay(1).await?, [[1]]);
        let error = pay(3).await.unwrap_err().to_string();
        assert!(error.contains("in one local transaction"), "{error}");
        shop.roll_back(xid).await?;
    }
    Ok(())
}

async fn page_cannot_overwrite_a_hidden_change(server: Server) -> Result<()> {
    let shop = Shop::new(server, TABLES).await?;
    for ((writing, searching), balance) in pairs(&shop).into_iter().zip([70, 40]) {
        let spend = "UPDATE customer SET balance = balance - 30 WHERE id = 1";
        let (writer, has_read) = (
            undecided(&shop, writing, &[spend]).await?,
            tokio::sync::Notify::new(),
        );
        let page = searching.run_page(Style::ALL[1], |results: &[Vec<i64>]| match results {
            [] => Some(step(BALANCE, &[])),
            [read] => {
                has_read.notify_one();
                Some(step(
                    "UPDATE customer SET balance = ? WHERE id = 1",
                    &[read[0] - 10],
                ))
            }
            _ => None,
        });
        let (saved, committed) = tokio::join!(page, async {
            has_read.notified().await;
            shop.commit(writer).await
        });
        assert_eq!(committed?, Status::Committed);
        assert!(accede_rm_agent::is_retryable(&saved.unwrap_err()));
        assert_eq!(
            shop.database.run(steps(&[step(BALANCE, &[])])).await?,
            [[balance]]
        );
    }
    Ok(())
}

async fn search_waits_exactly_for_the_rows_that_match(server: Server) -> Result<()> {
    check_cases(server, TABLES, CASES).await
}

async fn search_follows_routines_triggers_and_partitions(server: Server) -> Result<()> {
    let tables = format!(
        "{TABLES};
         CREATE TYPE mood AS ENUM ('sad', 'glad');
         CREATE TABLE event (id bigint, month bigint, mood mood, tag uuid, PRIMARY KEY (id, month)) PARTITION BY LIST (month);
         CREATE TABLE event_1 PARTITION OF event FOR VALUES IN (1);
         INSERT INTO event VALUES (1, 1, 'sad', '00000000-0000-0000-0000-000000000001');
         CREATE FUNCTION richest() RETURNS bigint STABLE LANGUAGE plpgsql AS
           'BEGIN RETURN (SELECT max(balance) FROM customer); END';
         CREATE FUNCTION fill() RETURNS trigger LANGUAGE plpgsql AS
           'BEGIN NEW.amount = richest(); RETURN NEW; END';
         CREATE TABLE filled (id bigint PRIMARY KEY, amount bigint);
         CREATE TRIGGER fill BEFORE INSERT ON filled FOR EACH ROW EXECUTE FUNCTION fill()"
    );
    const CHEER: &[&str] = &["UPDATE event SET mood = 'glad' WHERE id = 1"];
    let cases: [Case; 7] = [
        (&[SPEND], "SELECT richest()", &[], true),
        (&[PAY], "SELECT richest()", &[], false),
        (&[SPEND], "INSERT INTO filled (id) VALUES (?)", &[1], true),
        (
            CHEER,
            "SELECT id FROM event_1 WHERE mood = 'sad'",
            &[],
            true,
        ),
        (
            CHEER,
            "SELECT id FROM public.event WHERE mood < 'sad'",
            &[],
            false,
        ),
        (
            CHEER,
            "SELECT id FROM event WHERE mood = 'sad' AND tag = '00000000-0000-0000-0000-000000000002'",
            &[],
            false,
        ),
        (
            CHEER,
            "SELECT id FROM event WHERE mood = 'sad' AND month = ANY (ARRAY[?::int8, 1])",
            &[2],
            true,
        ),
    ];
    check_cases(server, &tables, &cases).await
}

async fn search_follows_routines_collations_and_labels(server: Server) -> Result<()> {
    let tables = format!(
        "{TABLES};
         CREATE TABLE ticket (code varchar(5) COLLATE utf8mb4_general_ci PRIMARY KEY, id bigint,
           mood enum('sad', 'glad', 'it''s'), is_open bit(1));
         INSERT INTO ticket VALUES ('ab', 1, 'sad', 1);
         CREATE FUNCTION richest() RETURNS bigint READS SQL DATA RETURN (SELECT max(balance) FROM customer)"
    );
    const CHEER: &[&str] = &["UPDATE ticket SET mood = 'glad', is_open = 0 WHERE code = 'ab'"];
    let cases: [Case; 7] = [
        (&[SPEND], "SELECT richest()", &[], true),
        (&[PAY], "SELECT richest()", &[], false),
        (
            CHEER,
            "SELECT id FROM ticket WHERE code = 'AB' AND mood = 'SAD'",
            &[],
            true,
        ),
        (
            CHEER,
            "SELECT id FROM ticket WHERE code = 'AC' AND mood = 'sad'",
            &[],
            false,
        ),
        (
            CHEER,
            "SELECT id FROM ticket WHERE mood IN ('it''s')",
            &[],
            false,
        ),
        (
            CHEER,
            "SELECT id + ? FROM ticket WHERE is_open = ? LIMIT ?",
            &[0, 1, 5],
            true,
        ),
        (
            CHEER,
            "SELECT id + ? FROM ticket WHERE is_open > ? LIMIT ?",
            &[0, 1, 5],
            false,
        ),
    ];
    check_cases(server, &tables, &cases).await
}

macro_rules! on_server {
    ($module:ident, $server:expr, $own_test:ident) => {
        on_server!($module, $server;
            search_waits_exactly_for_the_rows_that_match
            write_finds_a_row_that_a_rollback_restores
            load_and_save_never_keeps_an_undone_value
            page_reads_at_once_and_cannot_save_an_undone_value
            commit_waits_for_a_slow_writer_and_shares_its_fate
            requests_that_insert_and_then_count_both_commit
            generated_requests_equal_a_direct_connection
            requests_that_wait_for_one_writer_take_different_numbers
            query_with_a_fixed_snapshot_leaves_the_wait_to_the_commit
            $own_test
        );
    };
    ($module:ident, $server:expr; $($test:ident)*) => {
        mod $module {
            $(#[tokio::test(flavor = "multi_thread")]
            async fn $test() -> anyhow::Result<()> {
                super::$test($server).await
            })*
        }
    };
}

on_server!(
    postgres,
    super::Server::Postgres,
    search_follows_routines_triggers_and_partitions
);
on_server!(
    mysql,
    super::Server::MariaDb,
    search_follows_routines_collations_and_labels
);
on_server!(held, super::Server::Held;
    generated_requests_equal_a_direct_connection
    requests_that_insert_and_then_count_both_commit
    requests_that_wait_for_one_writer_take_different_numbers
    page_cannot_overwrite_a_hidden_change
);
on_server!(xa, super::Server::Xa;
    generated_requests_equal_a_direct_connection
    requests_that_wait_for_one_writer_take_different_numbers
    search_for_its_own_prepared_rows_is_refused
    page_cannot_overwrite_a_hidden_change
);
on_server!(xa_on_mariadb, super::Server::MariaDbXa;
    generated_requests_equal_a_direct_connection
);
