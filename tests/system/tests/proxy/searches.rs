//! Checks that a statement waits for the undecided rows that match its search, and for no others. The
//! writer and the searcher use different agents.

mod cases;
mod generated;
mod hidden;
mod numbers;
mod ordinary;
mod shop;

use accede_proto::v1::Status;
use accede_rm_agent::limits::SEARCH_PATIENCE;
use accede_tests::clock;
use anyhow::{Result, ensure};

use self::{
    cases::{
        search_follows_affinities_spellings_and_triggers,
        search_follows_routines_collations_and_labels,
        search_follows_routines_triggers_and_partitions,
        search_waits_exactly_for_the_rows_that_match,
    },
    generated::generated_requests_equal_a_direct_connection,
    hidden::{
        copy_of_a_table_has_the_rows_that_were_hidden,
        later_query_at_read_committed_sees_an_earlier_branch,
        page_cannot_overwrite_a_hidden_change,
        query_is_refused_if_its_snapshot_lacks_an_earlier_branch,
        query_that_writes_unseen_does_not_commit_as_a_read,
        report_may_read_an_old_snapshot_but_not_write_afterward,
        search_for_its_own_prepared_rows_is_refused, search_waits_for_what_a_cascade_has_changed,
    },
    numbers::{
        long_queue_does_not_roll_back_in_a_chain, query_that_runs_again_waits_for_the_next_writer,
        query_with_a_fixed_snapshot_leaves_the_wait_to_the_commit,
        requests_that_wait_for_one_writer_take_different_numbers,
    },
    ordinary::{
        load_and_save_never_keeps_an_undone_value,
        page_reads_at_once_and_cannot_save_an_undone_value,
        write_finds_a_row_that_a_rollback_restores,
    },
    shop::{Route, Server, Shop, Style, step, steps},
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

const SPEND: &str = "UPDATE customer SET balance = 70 WHERE id = 1";
const BALANCE: &str = "SELECT balance FROM customer WHERE id = 1";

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
            long_queue_does_not_roll_back_in_a_chain
            query_that_runs_again_waits_for_the_next_writer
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
on_server!(
    sqlite,
    super::Server::Sqlite,
    search_follows_affinities_spellings_and_triggers
);
on_server!(held, super::Server::Held;
    generated_requests_equal_a_direct_connection
    requests_that_insert_and_then_count_both_commit
    requests_that_wait_for_one_writer_take_different_numbers
    page_cannot_overwrite_a_hidden_change
    search_waits_for_what_a_cascade_has_changed
);
on_server!(xa, super::Server::Xa;
    generated_requests_equal_a_direct_connection
    requests_that_wait_for_one_writer_take_different_numbers
    search_for_its_own_prepared_rows_is_refused
    query_is_refused_if_its_snapshot_lacks_an_earlier_branch
    report_may_read_an_old_snapshot_but_not_write_afterward
    query_that_writes_unseen_does_not_commit_as_a_read
    later_query_at_read_committed_sees_an_earlier_branch
    copy_of_a_table_has_the_rows_that_were_hidden
    page_cannot_overwrite_a_hidden_change
    search_waits_for_what_a_cascade_has_changed
);
on_server!(xa_on_mariadb, super::Server::MariaDbXa;
    generated_requests_equal_a_direct_connection
    search_waits_for_what_a_cascade_has_changed
    query_is_refused_if_its_snapshot_lacks_an_earlier_branch
    report_may_read_an_old_snapshot_but_not_write_afterward
    query_that_writes_unseen_does_not_commit_as_a_read
);
