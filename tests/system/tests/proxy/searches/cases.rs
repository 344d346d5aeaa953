//! Checks for pairs of a write and a search that the search waits exactly if they match.

use accede_proto::v1::Status;
use accede_rm_agent::limits::SEARCH_PATIENCE;
use accede_tests::clock;
use anyhow::{Result, bail, ensure};

use super::{
    SPEND, TABLES, pairs,
    shop::{Server, Shop, Step, Style, step, steps},
    undecided,
};

const PAY: &str = "UPDATE orders SET status = 'paid' WHERE id = 1";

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
        let sql = match server {
            Server::Sqlite => sql.trim_end_matches(" FOR UPDATE"),
            _ => sql,
        };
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

pub(super) async fn search_waits_exactly_for_the_rows_that_match(server: Server) -> Result<()> {
    check_cases(server, TABLES, CASES).await
}

pub(super) async fn search_follows_routines_triggers_and_partitions(server: Server) -> Result<()> {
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
         CREATE TRIGGER fill BEFORE INSERT ON filled FOR EACH ROW EXECUTE FUNCTION fill();
         CREATE FUNCTION claim() RETURNS bigint LANGUAGE plpgsql AS
           'BEGIN INSERT INTO ledger VALUES (1, 1); RETURN 1; EXCEPTION WHEN unique_violation THEN RETURN 0; END';
         CREATE FUNCTION claim_by_state() RETURNS bigint LANGUAGE plpgsql AS
           $$BEGIN INSERT INTO ledger VALUES (1, 1); RETURN 1; EXCEPTION WHEN SQLSTATE '23000' THEN RETURN 0; END$$"
    );
    const CHEER: &[&str] = &["UPDATE event SET mood = 'glad' WHERE id = 1"];
    let cases: [Case; 11] = [
        (
            &["INSERT INTO ledger VALUES (1, 2)"],
            "SELECT claim_by_state()",
            &[],
            true,
        ),
        (
            &["INSERT INTO ledger VALUES (1, 2)"],
            "SELECT claim()",
            &[],
            true,
        ),
        (&[PAY], "SELECT claim()", &[], false),
        (
            &[SPEND],
            "SELECT balance FROM (SELECT balance FROM customer WHERE id = 1 FOR UPDATE) merge",
            &[],
            true,
        ),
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

pub(super) async fn search_follows_routines_collations_and_labels(server: Server) -> Result<()> {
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

pub(super) async fn search_follows_affinities_spellings_and_triggers(server: Server) -> Result<()> {
    let tables = format!(
        "{TABLES};
         CREATE TABLE \"Odd Name\" (code TEXT, size INT, tag BLOB, weight REAL);
         INSERT INTO \"Odd Name\" VALUES ('7', 7, x'01', 1.5), ('8', 'large', NULL, 2);
         CREATE INDEX by_code ON \"Odd Name\" (code);
         CREATE TABLE ticket (id INTEGER PRIMARY KEY, code TEXT COLLATE NOCASE);
         INSERT INTO ticket VALUES (1, 'ab');
         CREATE VIRTUAL TABLE names USING fts5 (name, content = customer);
         CREATE TABLE blocked (id INTEGER PRIMARY KEY);
         CREATE TABLE filled (id bigint PRIMARY KEY, amount bigint);
         CREATE TRIGGER fill AFTER INSERT ON filled BEGIN
           UPDATE filled SET amount = (SELECT max(balance) FROM customer) WHERE id = NEW.id; END"
    );
    const SEVEN: &[&str] = &["DELETE FROM [odd name] WHERE code = '7'"];
    const LARGE: &[&str] = &["DELETE FROM [odd name] WHERE code = '8'"];
    let cases: [Case; 16] = [
        (&[SPEND], "SELECT rowid FROM names('Ann')", &[], true),
        (
            SEVEN,
            "SELECT rowid FROM `ODD NAME` WHERE CODE = ?",
            &[7],
            true,
        ),
        (
            SEVEN,
            "SELECT rowid FROM 'odd name' WHERE size = '7'",
            &[],
            true,
        ),
        (
            SEVEN,
            "SELECT rowid FROM [odd name] WHERE code = ?",
            &[8],
            false,
        ),
        (
            SEVEN,
            "SELECT rowid FROM [odd name] WHERE code > ?",
            &[10],
            true,
        ),
        (
            SEVEN,
            "SELECT rowid FROM [odd name] WHERE weight IN ('1.5', 3.5)",
            &[],
            true,
        ),
        (
            SEVEN,
            "SELECT rowid FROM [odd name] WHERE weight > 1.75",
            &[],
            false,
        ),
        (
            SEVEN,
            "SELECT rowid FROM [odd name] WHERE tag = x'01'",
            &[],
            true,
        ),
        (
            LARGE,
            "SELECT rowid FROM [odd name] WHERE size > ?",
            &[100],
            true,
        ),
        (
            SEVEN,
            "UPDATE OR IGNORE [odd name] SET size = 1 WHERE code = '7'",
            &[],
            true,
        ),
        (
            SEVEN,
            "UPDATE OR IGNORE [odd name] SET size = 1 WHERE code = '8'",
            &[],
            false,
        ),
        (
            &[SPEND],
            "SELECT balance FROM [odd name] INDEXED BY by_code, customer WHERE code = '7'",
            &[],
            true,
        ),
        (
            &["DELETE FROM ticket WHERE id = 1"],
            "SELECT id FROM ticket WHERE code = 'AB'",
            &[],
            true,
        ),
        (
            &["INSERT INTO blocked VALUES (1)"],
            "SELECT id FROM customer WHERE id NOT IN blocked",
            &[],
            true,
        ),
        (&[SPEND], "INSERT INTO filled (id) VALUES (?)", &[1], true),
        (&[PAY], "INSERT INTO filled (id) VALUES (?)", &[1], false),
    ];
    check_cases(server, &tables, &cases).await
}
