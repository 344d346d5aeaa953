//! Under an XID, a client gets the answers that the server would give it.

use accede_proxy_wire::mysql::command;
use accede_test_servers::mariadb::is_mysql;
use anyhow::Result;

use super::{
    Fixture, TAKE,
    client::{Answer, Client, DEPRECATE_EOF, FOUND_ROWS, MULTI_STATEMENTS, integer, string},
};

const SCRIPT: &[&[u8]] = &[
    b"SET time_zone = '+05:30'",
    b"UPDATE stock SET count = IF(product = 1, 5, count) WHERE product < 3",
    b"INSERT INTO item (name, data) VALUES ('c', _binary'\xff\\0\\'\\\\'), ('d', '\x80')",
    b"SELECT LAST_INSERT_ID()",
    b"INSERT IGNORE INTO item (name, price) VALUES ('too long', 1.239)",
    b"SHOW WARNINGS",
    b"SHOW WARNINGS",
    b"INSERT INTO stock VALUES (1, 0), (2, 0), (9, 0) ON DUPLICATE KEY UPDATE count = 5",
    b"SHOW WARNINGS",
    b"INSERT INTO stock VALUES (1, 1) ON DUPLICATE KEY UPDATE count = LAST_INSERT_ID(count + 10)",
    b"SELECT LAST_INSERT_ID()",
    b"UPDATE stock SET count = LAST_INSERT_ID(count + 1) WHERE product = 1",
    b"SELECT LAST_INSERT_ID()",
    // A failed write would roll the global transaction back, unless it is in a savepoint.
    b"BEGIN; SAVEPOINT a; UPDATE item SET price = 0 WHERE name = 0",
    b"ROLLBACK TO a; COMMIT",
    b"REPLACE INTO stock VALUES (3, 7)",
    b"INSERT INTO stock VALUES (1, 1)",
    b"SET sql_select_limit = 1",
    b"UPDATE item SET seen = '2026-03-29 02:30:00'",
    b"SET sql_select_limit = DEFAULT, autocommit = 0",
    b"SELECT name, price, seen, data FROM item WHERE id < 4 ORDER BY id FOR UPDATE",
    b"SAVEPOINT a",
    b"DELETE FROM item WHERE id = 1",
    b"ROLLBACK TO a",
    b"DELETE FROM item WHERE name = 'nobody'",
    b"SELECT COUNT(*), @@autocommit FROM part",
    b"COMMIT",
    b"DELETE FROM item WHERE id = 1; SELECT COUNT(*) FROM part; SAVEPOINT a; INSERT INTO part VALUES (5, 77); DELETE FROM stock",
    b"ROLLBACK TO a",
    b"SET autocommit = 1",
    b"SET sql_mode = 'ANSI_QUOTES'",
    b"UPDATE \"item\" SET \"name\" = '\"' WHERE \"id\" = 2",
    b"SELECT @@innodb_lock_wait_timeout, \"name\" FROM item ORDER BY id",
];

/// The error of a foreign key names the database.
fn comparable(mut answer: Answer) -> Answer {
    if let Some(error) = &mut answer.error {
        error.message.truncate(20);
    }
    answer
}

/// Returns a client under an XID and a client of another database, and rolls back afterward.
async fn compare(
    capabilities: u32,
    run: impl AsyncFn(&mut Client) -> Result<Vec<Answer>>,
) -> Result<()> {
    let (f, url) = (
        Fixture::new(&[]).await?,
        accede_test_servers::mariadb::database().await,
    );
    super::fill(&url).await?;
    let (port, database) = crate::fixture::port_and_database(&url)?;
    let expected = run(&mut Client::connect(port, &database, capabilities).await?).await?;
    let (before, xid) = (f.rows().await?, f.begin().await?);
    let mut client = f.client_with(capabilities).await?;
    client.set(xid).await?;
    for (number, (answer, expected)) in run(&mut client)
        .await?
        .into_iter()
        .zip(expected)
        .enumerate()
    {
        assert_eq!(comparable(answer), comparable(expected), "answer {number}");
    }
    assert_ne!(f.rows().await?, before);
    f.roll_back(xid).await?;
    assert_eq!(f.rows().await?, before);
    Ok(())
}

#[tokio::test]
async fn texts_get_the_servers_counts_keys_warnings_and_status() -> Result<()> {
    for capabilities in [
        MULTI_STATEMENTS,
        MULTI_STATEMENTS | FOUND_ROWS | DEPRECATE_EOF,
    ] {
        let script = async |client: &mut Client| {
            let mut answers = Vec::new();
            for sql in SCRIPT {
                let mut answer = client.query(sql).await?;
                // MySQL warns of a literal that is not UTF-8, which the agent sends in hex.
                answer.warnings *= u16::from(str::from_utf8(sql).is_ok());
                answers.push(answer);
            }
            if !is_mysql() {
                answers.push(
                    client
                        .query("DELETE FROM stock WHERE product = 9 RETURNING count")
                        .await?,
                );
                answers.push(
                    client
                        .query("INSERT INTO item (name) VALUES ('r') RETURNING id, price")
                        .await?,
                );
                let limited = "SET STATEMENT max_statement_time=9.5, SQL_SELECT_LIMIT=1 FOR";
                answers.push(
                    client
                        .query(format!("{limited} SELECT * FROM stock FOR UPDATE"))
                        .await?,
                );
                answers.push(
                    client
                        .query(format!("{limited} UPDATE stock SET count = 0"))
                        .await?,
                );
                answers.push(
                    client
                        .query("SELECT @@max_statement_time, @@sql_select_limit")
                        .await?,
                );
            }
            Ok(answers)
        };
        compare(capabilities, script).await?;
    }
    Ok(())
}

#[tokio::test]
async fn prepared_statements_get_the_servers_answers() -> Result<()> {
    let script = async |client: &mut Client| {
        let mut answers = Vec::new();
        let update = client
            .prepare("UPDATE item SET data = ?, seen = ? WHERE id = ?")
            .await?;
        let date = (0x0c, Some(vec![4, 0xea, 7, 2, 3]));
        answers.push(
            client
                .execute(update, &[string(b"\xff\0"), date, integer(1)], true)
                .await?,
        );
        answers.push(
            client
                .execute(update, &[string(b""), (0x0c, None), integer(2)], false)
                .await?,
        );
        for data in [b"long", b"data"] {
            let long = [
                &[command::STMT_SEND_LONG_DATA][..],
                &update.to_le_bytes(),
                &[0, 0],
                data,
            ];
            client.send(&long.concat()).await?;
        }
        answers.push(
            client
                .execute(
                    update,
                    &[(0xfd, Some(Vec::new())), (0x0c, None), integer(2)],
                    false,
                )
                .await?,
        );
        let insert = client
            .prepare("INSERT INTO item (name) VALUES (?), (?)")
            .await?;
        answers.push(
            client
                .execute(insert, &[string(b"x"), (0xfd, None)], true)
                .await?,
        );
        answers.push(
            client
                .execute(insert, &[string(b"x"), string(b"y")], false)
                .await?,
        );
        for sql in [
            "SELECT * FROM item WHERE id < ? FOR UPDATE",
            "SELECT * FROM item WHERE id < ?",
        ] {
            let select = client.prepare(sql).await?;
            answers.push(client.execute(select, &[integer(9)], true).await?);
        }
        Ok(answers)
    };
    compare(0, &script).await?;
    compare(DEPRECATE_EOF, &script).await
}

#[tokio::test]
async fn statement_keeps_its_types_when_the_xid_ends_and_the_latest_one_is_the_clients()
-> Result<()> {
    let f = Fixture::new(&[]).await?;
    let (xid, mut client) = (f.begin().await?, f.client_with(0).await?);
    let set = client.prepare(&format!("SET accede.xid = '{xid}'")).await?;
    assert_eq!(client.execute(set, &[], true).await?.error, None);
    assert_eq!(client.value("SHOW accede.xid").await?, xid.to_string());
    let update = client
        .prepare("UPDATE stock SET count = ? WHERE product = ?")
        .await?;
    let first = client
        .execute(u32::MAX, &[integer(7), integer(1)], true)
        .await?;
    client.set("local").await?;
    let second = client
        .execute(u32::MAX, &[integer(8), integer(2)], false)
        .await?;
    assert_eq!([first.counts, second.counts], [[[1, 0]]; 2]);
    // The agent's statements have the next ids.
    assert_eq!(
        client
            .execute(update + 1, &[], true)
            .await?
            .error
            .map(|e| e.number),
        Some(1243)
    );
    f.roll_back(xid).await?;
    assert_eq!(
        client
            .value("SELECT GROUP_CONCAT(count) FROM stock")
            .await?,
        "100,8,100"
    );
    Ok(())
}

#[tokio::test]
async fn client_that_takes_one_statement_at_a_time_still_does_after_a_branch() -> Result<()> {
    let f = Fixture::new(&[]).await?;
    let mut client = f.client_in(f.begin().await?).await?;
    client.run(TAKE).await?;
    client.fails("SELECT 1; DELETE FROM stock", 1064).await?;
    client.set("local").await?;
    client.fails("SELECT 1; DELETE FROM stock", 1064).await?;
    assert_eq!(f.count().await?, "99");
    Ok(())
}
