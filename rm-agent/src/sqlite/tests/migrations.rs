//! Tests schema changes between a branch and its undo, and schemas that contradict themselves.

use super::{
    Fixture, UndoPolicy,
    suite::{own, stuck},
    xid,
};
use crate::{Error, at::codec::UndoRecord};

const TABLE: &str = "CREATE TABLE account (id INTEGER PRIMARY KEY, balance INT NOT NULL);";
const WRITES: [&str; 3] = [
    "INSERT INTO account VALUES (3, 1)",
    "DELETE FROM account WHERE id = 2",
    "UPDATE account SET balance = balance - 1 WHERE id = 1",
];

async fn accounts() -> Fixture {
    Fixture::new(&format!(
        "{TABLE} INSERT INTO account VALUES (1, 100), (2, 200)"
    ))
    .await
}

#[tokio::test]
async fn undo_is_stuck_if_table_was_renamed_and_replaced() {
    for sql in WRITES {
        let f = accounts().await.with_batch_undo();
        let before = f.dump("account").await;
        f.branch(xid(1), &[sql]).await.expect(sql);
        f.execute(&format!(
            "ALTER TABLE account RENAME TO account_old; {TABLE}"
        ))
        .await;
        let (reason, ..) = stuck(f.roll_back(xid(1), 1).await);
        assert!(reason.contains("account_old"), "{sql}: {reason}");
        f.execute("DROP TABLE account; ALTER TABLE account_old RENAME TO account")
            .await;
        f.roll_back(xid(1), 1).await.expect(sql);
        assert_eq!(f.dump("account").await, before, "{sql}");
    }
}

/// SQLite's manual recommends rebuilding a table for changes that ALTER TABLE cannot make.
#[tokio::test]
async fn a_table_that_was_rebuilt_is_undone() {
    let f = accounts().await;
    let before = f.dump("account").await;
    f.branch(xid(1), &WRITES).await.expect("commit");
    f.execute(&format!(
        "{} INSERT INTO rebuilt SELECT * FROM account; DROP TABLE account;
         ALTER TABLE rebuilt RENAME TO account; VACUUM",
        TABLE.replace("account", "rebuilt")
    ))
    .await;
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.dump("account").await, before);
}

#[tokio::test]
async fn reused_root_page_is_not_mistaken_for_rename() {
    let rebuild = format!(
        "{} INSERT INTO rebuilt SELECT * FROM account; DROP TABLE account;
         ALTER TABLE rebuilt RENAME TO account; VACUUM",
        TABLE.replace("account", "rebuilt")
    );
    let root = |name: &str| format!("SELECT rootpage FROM sqlite_schema WHERE name = '{name}'");
    for migration in ["DROP TABLE scratch; VACUUM", &rebuild] {
        for sql in WRITES {
            let f = Fixture::new(&format!(
                "CREATE TABLE scratch (id INT); {TABLE} {}
                 INSERT INTO account VALUES (1, 100), (2, 200);
                 INSERT INTO archive VALUES (1, 99), (3, 7); VACUUM",
                TABLE.replace("account", "archive")
            ))
            .await;
            let before = f.dumps(&["account", "archive"]).await;
            let page = f.number(&root("account")).await;
            f.branch(xid(1), &[sql]).await.expect(sql);
            f.execute(migration).await;
            assert_eq!(f.number(&root("archive")).await, page, "{migration}");
            f.roll_back(xid(1), 1).await.expect(sql);
            assert_eq!(f.dumps(&["account", "archive"]).await, before, "{sql}");
        }
    }
}

#[tokio::test]
async fn undo_is_stuck_if_trigger_was_added_or_changed() {
    const COPY: &str = "CREATE TRIGGER widen AFTER UPDATE OF balance ON account
        BEGIN UPDATE account SET wide = NEW.balance WHERE id = NEW.id; END";
    for had_one in [false, true] {
        let f = accounts().await;
        if had_one {
            f.execute("CREATE TRIGGER widen AFTER UPDATE ON account BEGIN SELECT 1; END")
                .await;
        }
        f.branch(xid(1), &WRITES[2..]).await.expect("commit");
        f.execute(&format!(
            "ALTER TABLE account ADD wide INT; UPDATE account SET wide = balance;
             DROP TRIGGER IF EXISTS widen; {COPY}"
        ))
        .await;
        let (reason, ..) = stuck(f.roll_back(xid(1), 1).await);
        assert!(reason.contains("widen"), "{reason}");
        let forced = f.roll_back_by(xid(1), 1, UndoPolicy::Forced).await;
        forced.expect("undone");
        assert_eq!(
            f.number("SELECT balance FROM account WHERE id = 1").await,
            100
        );
    }
}

#[tokio::test]
async fn table_is_refused_if_foreign_key_references_missing_column() {
    let f = Fixture::new(&format!(
        "{TABLE} CREATE TABLE card (id INTEGER PRIMARY KEY, a INT REFERENCES account (absent))"
    ))
    .await;
    let error = f.branch(xid(1), &WRITES[..1]).await.expect_err("refused");
    assert!(matches!(own(&error), Error::Table { .. }), "{error}");
    assert!(error.to_string().contains("card"), "{error}");
}

/// Later versions must be able to read this stored format.
#[tokio::test]
async fn undo_record_stores_root_page_and_trigger_fingerprints() {
    let f = accounts().await;
    f.execute("CREATE TRIGGER t AFTER UPDATE ON account BEGIN SELECT 1; END")
        .await;
    f.branch(xid(1), &WRITES[2..]).await.expect("commit");
    let stored = sqlx::query_scalar("SELECT rollback_info FROM undo_log");
    let stored: Vec<u8> = stored.fetch_one(f.pool.plain()).await.expect("readable");
    let record = UndoRecord::decode(&stored).expect("a record");
    let root = "SELECT rootpage FROM sqlite_schema WHERE name = 'account'";
    let expected = format!("{} 9828276217848197147", f.number(root).await);
    let identity = record.tables[0].columns[0].text_type.as_deref();
    assert_eq!(identity, Some(&*expected));
}
