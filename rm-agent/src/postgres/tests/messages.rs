//! Tests messages that are written together with the COMMIT, and their order.

use futures_util::FutureExt as _;

use super::{Fixture, unprivileged};
use crate::{
    engine::tables::messages::outbox::Outbox as _,
    message::{Message, Publish as _},
};

const TABLE: &str = "CREATE TABLE t (id int PRIMARY KEY)";

async fn texts(f: &Fixture, select: &'static str) -> Vec<String> {
    sqlx::query_scalar(select)
        .fetch_all(f.pool.plain())
        .await
        .unwrap()
}

#[tokio::test]
async fn special_characters_and_order_of_messages_are_preserved() {
    let f = Fixture::new(TABLE).await;
    let keys = [
        "",
        "O'Neil",
        r"a\",
        r"\'); COMMIT; --",
        "Grüße 表\\'",
        "$1\n$$",
    ];
    let mut tx = f.pool.begin_plain().await.unwrap();
    let odd = sqlx::raw_sql("SET LOCAL standard_conforming_strings = off");
    odd.execute(&mut tx).await.unwrap();
    // The third message is too large to be deferred until the COMMIT.
    for (key, bytes) in keys.into_iter().zip([0, 1, 60_000, 1, 1, 1]) {
        tx.publish(Message::new("t", vec![0; bytes]).key(key).header("h", key))
            .await
            .unwrap();
    }
    tx.commit().await.unwrap();
    assert_eq!(
        texts(&f, "SELECT ordering_key FROM accede_outbox ORDER BY id").await,
        keys
    );
    assert_eq!(
        texts(
            &f,
            "SELECT headers::json->>'h' FROM accede_outbox ORDER BY id"
        )
        .await,
        keys
    );
}

#[tokio::test]
async fn savepoint_rollback_discards_only_its_own_messages() {
    let f = Fixture::new(TABLE).await;
    let mut tx = f.pool.begin_plain().await.unwrap();
    tx.publish(Message::new("first", "")).await.unwrap();
    let mut part = tx.begin().await.unwrap();
    part.publish(Message::new("gone", "")).await.unwrap();
    drop(part);
    for (topic, then) in [("second", "SAVEPOINT a"), ("gone", "ROLLBACK TO a")] {
        tx.publish(Message::new(topic, "")).await.unwrap();
        sqlx::raw_sql(then).execute(&mut tx).await.unwrap();
    }
    tx.commit().await.unwrap();
    assert_eq!(
        texts(&f, "SELECT topic FROM accede_outbox ORDER BY id").await,
        ["first", "second"]
    );
}

#[tokio::test]
async fn no_row_is_committed_without_its_message() {
    let f = Fixture::new(TABLE).await;
    f.execute(
        "ALTER TABLE accede_outbox ADD CHECK (topic <> 'refused'), \
         ADD CHECK (pg_advisory_xact_lock(1) IS NOT NULL)",
    )
    .await;
    for topic in ["refused", "cancelled", "sound"] {
        let mut tx = f.pool.begin_plain().await.unwrap();
        sqlx::raw_sql("INSERT INTO t VALUES (1)")
            .execute(&mut tx)
            .await
            .unwrap();
        tx.publish(Message::new(topic, "")).await.unwrap();
        if topic == "cancelled" {
            // Block the outbox INSERT, so that the future below is still pending when it is dropped
            // after one poll.
            let mut other = f.pool.plain().begin().await.unwrap();
            let lock = sqlx::raw_sql("SELECT pg_advisory_xact_lock(1)");
            lock.execute(&mut *other).await.unwrap();
            let next = sqlx::raw_sql("SELECT 1").execute(&mut tx);
            assert!(next.now_or_never().is_none());
            other.rollback().await.unwrap();
        }
        assert_eq!(tx.commit().await.is_ok(), topic == "sound", "{topic}");
    }
    assert_eq!(
        texts(&f, "SELECT topic FROM accede_outbox, t").await,
        ["sound"]
    );
}

/// An ORM may send a message's INSERT before the UPDATE of the row that the message is about,
/// regardless of their order in the code.
#[tokio::test]
async fn messages_of_a_key_are_in_commit_order_whenever_they_were_inserted() {
    let (f, admin, role) = unprivileged(TABLE, |builder| builder).await;
    admin
        .execute(&format!(
            "REVOKE ALL ON accede_outbox, accede_outbox_id_seq FROM {role}; GRANT INSERT ON accede_outbox TO {role}"
        ))
        .await;
    for level in ["READ COMMITTED", "SERIALIZABLE"] {
        let mut open = Vec::new();
        for number in 1..=3 {
            let mut connection = f.pool.plain().acquire().await.unwrap();
            let insert = format!(
                "BEGIN ISOLATION LEVEL {level}; INSERT INTO accede_outbox (topic, ordering_key, body) \
                 VALUES ('t', 'k', '{number}a'), ('t', 'k', '{number}b')"
            );
            sqlx::raw_sql(sqlx::AssertSqlSafe(insert))
                .execute(&mut *connection)
                .await
                .unwrap();
            open.push(connection);
        }
        for at in [1, 2, 0] {
            sqlx::raw_sql("COMMIT")
                .execute(&mut *open[at])
                .await
                .unwrap();
        }
        let sent = "SELECT convert_from(body, 'UTF8') FROM accede_outbox ORDER BY id";
        assert_eq!(
            texts(&admin, sent).await,
            ["2a", "2b", "3a", "3b", "1a", "1b"],
            "{level}"
        );
        admin.execute("DELETE FROM accede_outbox").await;
    }
    admin
        .execute(
            "BEGIN; INSERT INTO accede_outbox (topic, ordering_key, body) VALUES ('changed', 'k', ''), ('gone', 'k', ''), ('last', 'k', '');
             UPDATE accede_outbox SET body = 'x' WHERE topic = 'changed'; DELETE FROM accede_outbox WHERE topic = 'gone'; COMMIT",
        )
        .await;
    assert_eq!(
        texts(&admin, "SELECT topic FROM accede_outbox ORDER BY id").await,
        ["changed", "last"]
    );
}

#[tokio::test]
async fn invalid_utf8_in_one_message_does_not_block_others() {
    let admin = Fixture::new("").await;
    let name = format!("{}_ascii", admin.url.rsplit('/').next().unwrap());
    admin
        .execute(&format!(
            "CREATE DATABASE {name} ENCODING 'SQL_ASCII' LOCALE 'C' TEMPLATE template0"
        ))
        .await;
    let insert = r"INSERT INTO accede_outbox (topic, ordering_key, body) VALUES ('t', E'\xff', ''), ('t', 'ü', '')";
    let f = Fixture::at(format!("{}_ascii", admin.url), insert, |builder| builder).await;
    let found = f.pool.read(10, &[]).await.unwrap();
    let defects: Vec<_> = found.iter().map(|row| row.defect.as_deref()).collect();
    assert_eq!(
        defects,
        [Some("its column ordering_key is not valid UTF-8"), None]
    );
}
