//! Checks the searches for rows that a held session or an XA branch hides.

use accede_proto::{Xid, v1::Status};
use accede_rm_agent::is_retryable;
use accede_test_servers::postgres::Postgres;
use anyhow::Result;
use tempfile::TempDir;

use super::{
    BALANCE, SPEND, TABLES, pairs,
    shop::{Database, Server, Shop, Step, Style, step, steps},
    undecided,
};

pub(super) async fn search_for_its_own_prepared_rows_is_refused(server: Server) -> Result<()> {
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

pub(super) async fn query_that_writes_unseen_does_not_commit_as_a_read(
    server: Server,
) -> Result<()> {
    let definitions = match server {
        Server::MariaDbXa => {
            "CREATE FUNCTION record() RETURNS bigint MODIFIES SQL DATA
               BEGIN INSERT INTO ledger VALUES (1, 1); RETURN 1; END"
        }
        _ => {
            "CREATE EXTENSION postgres_fdw;
             DO $$ BEGIN EXECUTE format(
               'CREATE SERVER own FOREIGN DATA WRAPPER postgres_fdw OPTIONS (host %L, port %L, dbname %L)',
               host(inet_server_addr()), inet_server_port(), current_database()); END $$;
             CREATE USER MAPPING FOR CURRENT_USER SERVER own;
             CREATE FOREIGN TABLE remote (id bigint, amount bigint) SERVER own OPTIONS (table_name 'ledger');
             CREATE FUNCTION record() RETURNS bigint LANGUAGE sql AS 'INSERT INTO remote VALUES (1, 1) RETURNING id'"
        }
    };
    let tables = format!("{TABLES}; {definitions}; CREATE VIEW recorded AS SELECT record() AS id");
    // Only a superuser may install postgres_fdw.
    let own_server = matches!(server, Server::Xa)
        .then(|| Postgres::start_unmanaged("-c max_prepared_transactions=5"));
    let database = match &own_server {
        Some(own) => Database::at(own.url("postgres"), TempDir::new()?, &tables).await?,
        None => Database::new(server, &tables).await?,
    };
    let shop = Shop::on(server, database).await?;
    let (xid, query) = (shop.begin().await?, [step("SELECT id FROM recorded", &[])]);
    let result = shop.routes[0]
        .run(Some(xid), Style::ALL[0], steps(&query))
        .await;
    // PostgreSQL refuses to prepare the branch, but it may stay open instead.
    if let Err(error) = result {
        assert!(error.to_string().contains("foreign table"), "{error}");
    }
    shop.roll_back(xid).await?;
    let count = [step("SELECT count(*) FROM ledger", &[])];
    assert_eq!(shop.database.run(steps(&count)).await?, [[0]]);
    Ok(())
}

pub(super) async fn page_cannot_overwrite_a_hidden_change(server: Server) -> Result<()> {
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
        assert!(is_retryable(&saved.unwrap_err()));
        assert_eq!(
            shop.database.run(steps(&[step(BALANCE, &[])])).await?,
            [[balance]]
        );
    }
    Ok(())
}

type Outcome = Result<sqlx::Result<Vec<Vec<i64>>>>;

/// Runs a program while a write is undecided, and commits that once it is awaited.
async fn run_beside(
    shop: &Shop,
    (route, xid): (usize, Option<Xid>),
    write: &str,
    program: &[Step],
) -> Outcome {
    let (writing, searching) = pairs(shop)[route];
    let writer = undecided(shop, writing, &[write]).await?;
    let mut found = Box::pin(searching.run(xid, Style::ALL[1], steps(program)));
    let (found, committed) = tokio::select! {
        awaited = shop.until_awaited(writer) => {
            awaited?;
            tokio::join!(found, shop.commit(writer))
        }
        found = &mut found => (found, shop.commit(writer).await),
    };
    assert_eq!(committed?, Status::Committed);
    Ok(found)
}

async fn beside(shop: &Shop, route: usize, write: &str, program: &[Step]) -> Outcome {
    let searcher = shop.begin().await?;
    let found = run_beside(shop, (route, Some(searcher)), write, program).await;
    shop.roll_back(searcher).await?;
    found
}

/// The statement that selects this level, unless it is the default.
fn repeatable_read(server: Server) -> Option<Step> {
    matches!(server, Server::Xa)
        .then(|| step("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ", &[]))
}

pub(super) async fn search_waits_for_what_a_cascade_has_changed(server: Server) -> Result<()> {
    let tables = "
        CREATE TABLE team (id bigint PRIMARY KEY, code bigint UNIQUE, size bigint);
        CREATE TABLE member (id bigint PRIMARY KEY, team bigint,
          FOREIGN KEY (team) REFERENCES team (code) ON UPDATE CASCADE ON DELETE SET NULL);
        INSERT INTO team VALUES (1, 1, 0), (2, 2, 0);
        INSERT INTO member VALUES (1, 1), (2, 2)";
    let shop = Shop::new(server, tables).await?;
    for (route, team) in [(0, 1), (1, 2)] {
        let count = |condition| {
            [step(
                &format!("SELECT count(*) FROM member WHERE id = {team} AND {condition}"),
                &[],
            )]
        };
        let rename = format!("UPDATE team SET size = 1, code = code + 10 WHERE id = {team}");
        assert_eq!(
            beside(&shop, route, &rename, &count("team > 10")).await??,
            [[1]]
        );
        let delete = format!("DELETE FROM team WHERE id = {team}");
        assert_eq!(
            beside(&shop, route, &delete, &count("team IS NULL")).await??,
            [[1]]
        );
    }

    // An update of other columns cascades nowhere.
    let [writing, searching] = &shop.routes;
    undecided(&shop, writing, &["UPDATE team SET size = 2 WHERE code = 1"]).await?;
    let count = [step("SELECT count(*) FROM member", &[])];
    assert_eq!(
        searching.run(None, Style::ALL[0], steps(&count)).await?,
        [[2]]
    );
    Ok(())
}

pub(super) async fn query_is_refused_if_its_snapshot_lacks_an_earlier_branch(
    server: Server,
) -> Result<()> {
    let shop = Shop::new(server, TABLES).await?;
    let level = repeatable_read(server);
    let program = |query| {
        Vec::from_iter(
            level
                .iter()
                .cloned()
                .chain([step("SELECT count(*) FROM ledger", &[]), step(query, &[])]),
        )
    };
    for route in [0, 1] {
        let error = beside(&shop, route, SPEND, &program(BALANCE))
            .await?
            .unwrap_err();
        assert!(
            is_retryable(&error)
                && error
                    .to_string()
                    .contains("snapshot lacks rows of customer"),
            "{error}"
        );
        let other = program("SELECT balance FROM customer WHERE id = 2");
        assert_eq!(
            beside(&shop, route, SPEND, &other).await??.last(),
            Some(&vec![200])
        );
    }
    let first = Vec::from_iter(level.iter().cloned().chain([step(BALANCE, &[])]));
    let spend = "UPDATE customer SET balance = 5 WHERE id = 1";
    assert_eq!(
        beside(&shop, 1, spend, &first).await??.last(),
        Some(&vec![5])
    );
    Ok(())
}

pub(super) async fn later_query_at_read_committed_sees_an_earlier_branch(
    server: Server,
) -> Result<()> {
    let shop = Shop::new(server, TABLES).await?;
    let program = [step("SELECT count(*) FROM ledger", &[]), step(BALANCE, &[])];
    for (route, balance) in [(0, 70), (1, 40)] {
        let spend = "UPDATE customer SET balance = balance - 30 WHERE id = 1";
        assert_eq!(
            beside(&shop, route, spend, &program).await??,
            [[0], [balance]]
        );
    }
    Ok(())
}

pub(super) async fn report_may_read_an_old_snapshot_but_not_write_afterward(
    server: Server,
) -> Result<()> {
    let shop = Shop::new(server, TABLES).await?;
    let mut report = Vec::from_iter(repeatable_read(server));
    report.extend([step("SELECT count(*) FROM ledger", &[]), step(BALANCE, &[])]);
    let copy = [
        &report[..],
        &[step("INSERT INTO ledger VALUES (1, 100)", &[])],
    ]
    .concat();
    for route in [0, 1] {
        run_beside(&shop, (route, None), SPEND, &report).await??;
        let error = run_beside(&shop, (route, None), SPEND, &copy)
            .await?
            .unwrap_err();
        assert!(is_retryable(&error), "{error}");
    }
    Ok(())
}

pub(super) async fn copy_of_a_table_has_the_rows_that_were_hidden(server: Server) -> Result<()> {
    let shop = Shop::new(server, TABLES).await?;
    for route in [0, 1] {
        let program = [
            step(
                &format!("CREATE TABLE copy{route} AS SELECT * FROM ledger"),
                &[],
            ),
            step(
                &format!("SELECT count(*) FROM copy{route} WHERE id = {route}"),
                &[],
            ),
        ];
        let insert = format!("INSERT INTO ledger VALUES ({route}, 0)");
        assert_eq!(
            run_beside(&shop, (route, None), &insert, &program).await??[1],
            [1]
        );
    }
    Ok(())
}
