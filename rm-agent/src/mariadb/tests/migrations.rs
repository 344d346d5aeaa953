//! Tests schema changes just before a branch, and between a branch and its undo.

use super::{Fixture, UndoPolicy, suite::stuck, xid};
use crate::limits::PIN_AFTER;

const ACCOUNT: &str = "
CREATE TABLE account (id INT PRIMARY KEY, balance INT NOT NULL); INSERT INTO account VALUES (1, 100);";
const INSERT: [&str; 1] = ["INSERT INTO account VALUES (3, 1)"];
const TAKE: [&str; 1] = ["UPDATE account SET balance = balance - 1 WHERE id = 1"];
const REPLACE: &str = "RENAME TABLE account TO account_old; CREATE TABLE account LIKE account_old";

#[tokio::test]
async fn undo_is_stuck_if_table_was_renamed_and_replaced() {
    for (sql, why) in [(INSERT, "account_old"), (TAKE, "")] {
        let f = Fixture::new(ACCOUNT).await.with_batch_undo();
        let before = f.dump("account").await;
        f.branch(xid(1), &sql).await.expect("commit");
        f.execute(REPLACE).await;
        let (reason, ..) = stuck(f.roll_back(xid(1), 1).await);
        assert!(reason.contains(why), "{reason}");
        f.execute("DROP TABLE account; RENAME TABLE account_old TO account")
            .await;
        f.roll_back(xid(1), 1).await.expect("undone");
        assert_eq!(f.dump("account").await, before);
    }
}

/// Replacing a table by its copy is how pt-online-schema-change and gh-ost migrate it.
#[tokio::test]
async fn a_table_that_was_replaced_by_its_copy_is_undone() {
    let f = Fixture::new(ACCOUNT).await;
    let before = f.dump("account").await;
    let both = [INSERT[0], TAKE[0]];
    f.branch(xid(1), &both).await.expect("commit");
    f.execute(&format!(
        "{REPLACE}; INSERT INTO account SELECT * FROM account_old"
    ))
    .await;
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.dump("account").await, before);
}

#[tokio::test]
async fn undo_fires_trigger_created_after_branch() {
    let f = Fixture::new(ACCOUNT).await;
    f.branch(xid(1), &TAKE).await.expect("commit");
    f.execute(
        "ALTER TABLE account ADD wide BIGINT; UPDATE account SET wide = balance;
         CREATE TRIGGER widen BEFORE UPDATE ON account FOR EACH ROW SET NEW.wide = NEW.balance",
    )
    .await;
    let (reason, ..) = stuck(f.roll_back(xid(1), 1).await);
    assert!(reason.contains("trigger"), "{reason}");
    let forced = f.roll_back_by(xid(1), 1, UndoPolicy::Forced).await;
    forced.expect("undone");
    assert_eq!(f.rows("SELECT * FROM account").await, ["1,100,100"]);
}

#[tokio::test]
async fn an_undo_does_not_cascade_through_a_foreign_key_that_was_just_added() {
    let f = Fixture::new(ACCOUNT).await;
    f.branch(xid(1), &INSERT).await.expect("commit");
    f.execute(
        "CREATE TABLE card (id INT PRIMARY KEY, account INT,
           FOREIGN KEY (account) REFERENCES account (id) ON DELETE CASCADE);
         INSERT INTO card VALUES (1, 3)",
    )
    .await;
    let (reason, ..) = stuck(f.roll_back(xid(1), 1).await);
    assert!(reason.contains("card"), "{reason}");
    assert_eq!(f.number("SELECT COUNT(*) FROM card").await, 1);
}

/// Every undo has the same SQL text and runs on the same connection, so it reuses prepared
/// statements.
#[tokio::test]
async fn a_column_is_restored_exactly_after_each_change_of_its_type() {
    let f = Fixture::with(ACCOUNT, |builder| builder.phase_two_connections(1)).await;
    let kinds = [
        "INT",
        "DOUBLE",
        "BIGINT UNSIGNED",
        "DECIMAL(30, 9)",
        "VARCHAR(40)",
        "FLOAT",
    ];
    for (number, kind) in (1..).zip(kinds) {
        f.execute(&format!("ALTER TABLE account MODIFY balance {kind}"))
            .await;
        let before = f.dump("account").await;
        let fresh = Fixture::connect(f.url.clone(), |builder| builder).await;
        fresh.branch(xid(number), &TAKE).await.expect(kind);
        f.roll_back(xid(number), 1).await.expect(kind);
        assert_eq!(f.dump("account").await, before, "{kind}");
    }
}

#[tokio::test]
async fn inserted_row_is_undone_unless_an_added_column_has_been_written() {
    for kind in [
        "INT",
        "INT DEFAULT 1",
        "VARCHAR(9) NOT NULL DEFAULT 'a'",
        "VARCHAR(9) NOT NULL",
        "DECIMAL(5, 2) NOT NULL",
        "ENUM('a', '5') NOT NULL",
        "VARCHAR(9) DEFAULT 'a (b)'",
        "JSON DEFAULT (JSON_ARRAY('a'))",
    ] {
        let f = Fixture::new(ACCOUNT).await;
        f.branch(xid(1), &INSERT).await.expect("commit");
        f.branch(xid(2), &["INSERT INTO account VALUES (4, 1)"])
            .await
            .expect("commit");
        f.execute(&format!(
            "ALTER TABLE account ADD c {kind}, ADD created DATETIME DEFAULT CURRENT_TIMESTAMP;
             UPDATE account SET c = '5' WHERE id = 4"
        ))
        .await;
        f.roll_back(xid(1), 1).await.expect(kind);
        stuck(f.roll_back(xid(2), 1).await);
        assert_eq!(f.numbers("SELECT id FROM account").await, [1, 4]);
    }
}

#[tokio::test]
async fn commit_notices_a_change_of_any_of_its_tables() {
    let f = Fixture::new(
        "CREATE TABLE a (id INT PRIMARY KEY, n INT); INSERT INTO a VALUES (1, 0);
         CREATE TABLE b LIKE a; INSERT INTO b VALUES (1, 0);
         CREATE TABLE c LIKE a; INSERT INTO c VALUES (1, 0)",
    )
    .await;
    let writes = [
        "UPDATE a SET n = n + 1",
        "UPDATE b SET n = n + 1",
        "UPDATE c SET n = n + 1",
    ];
    for table in ["a", "b", "c"] {
        f.branch(xid(1), &writes).await.expect("commit");
        f.execute(&format!(
            "CREATE TRIGGER on_{table} BEFORE UPDATE ON {table} FOR EACH ROW SET NEW.n = 0"
        ))
        .await;
        let error = f.branch(xid(1), &writes).await.expect_err(table);
        assert!(error.to_string().contains(&format!(".{table}")), "{error}");
        f.execute(&format!("DROP TRIGGER on_{table}")).await;
        f.pool.planner().forget();
    }
}

#[tokio::test]
async fn branch_on_a_busy_table_fails_once_after_ddl_that_matters() {
    let f = Fixture::new(ACCOUNT).await;
    for (number, ddl, matters) in [
        (1, "ALTER TABLE account COMMENT 'savings'", false),
        (2, "ALTER TABLE account ADD c INT", true),
        (3, "ALTER TABLE account ADD UNIQUE (c)", true),
    ] {
        for _ in 0..2 * PIN_AFTER {
            f.branch(xid(number), &TAKE).await.expect("commit");
        }
        f.execute(ddl).await;
        // The cache may also have been renewed meanwhile.
        if let Err(error) = f.branch(xid(number), &TAKE).await {
            assert!(matters && crate::is_retryable(&error), "{ddl}: {error}");
        }
        f.registrar.release();
        if matters {
            let set = f
                .branch(xid(10 + number), &["UPDATE account SET c = 9"])
                .await;
            set.expect("the new definition is known");
            f.roll_back(xid(10 + number), 1).await.expect("undone");
            assert_eq!(f.number("SELECT COUNT(c) FROM account").await, 0);
            f.registrar.release();
        }
    }
}
