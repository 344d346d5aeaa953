//! Tests what becomes of rows that plain SQL writes to `accede_outbox`.

use super::{Fixture, On, TestDatabase};
use crate::{
    engine::tables::messages::{
        MessageTables as _,
        outbox::{Disposition, Outbox as _},
    },
    message::{Message, Publish as _},
    schema,
};

/// An INSERT into the outbox that sets this column, and gives the other columns harmless values.
fn insert<DB: TestDatabase>(column: &str, value: &str) -> String {
    let mut row = vec![("topic", "'t'".to_owned()), ("body", DB::bytes(b"1"))];
    row.retain(|(other, _)| *other != column);
    row.push((column, value.to_owned()));
    let (columns, values): (Vec<_>, Vec<_>) = row.into_iter().unzip();
    format!(
        "INSERT INTO accede_outbox ({}) VALUES ({})",
        columns.join(", "),
        values.join(", ")
    )
}

/// Test cases: a column, a value that cannot be sent, and a word that the error must contain.
fn unsendable<DB: TestDatabase>() -> Vec<(&'static str, String, &'static str)> {
    let text = DB::text;
    let mut rows = vec![
        ("topic", text(""), "topic"),
        // The topic is over the length limit in bytes, but not in characters.
        ("topic", text(&"ü".repeat(65)), "topic"),
        ("ordering_key", text(&"ü".repeat(513)), "key"),
        ("body", DB::bytes(&[0; 70_000]), "body"),
        (
            "headers",
            text(&format!(r#"{{"a":"{}"}}"#, "x".repeat(16_384))),
            "headers",
        ),
    ];
    for headers in [
        "a: b",
        r#"["a"]"#,
        "null",
        r#"{"a":null}"#,
        r#"{"a":1}"#,
        r#"{"a":"\\","b":true,"c":"\""}"#,
        r#"{"a":"b","c":{}}"#,
        r#"{"a":{"b":"c"}}"#,
        r#"{"a":["b"]}"#,
    ] {
        rows.push(("headers", text(headers), "json"));
    }
    match DB::ON {
        On::Postgres => rows.extend(
            ["'-infinity'", "'infinity'"].map(|time| ("created", time.to_owned(), "created")),
        ),
        _ => rows.push(("message_id", text("order-17"), "message_id")),
    }
    if DB::ON == On::Sqlite {
        rows.push(("created", i64::MIN.to_string(), "created"));
    }
    rows
}

pub(super) async fn outbox_constraints_reject_unsendable_rows<DB: TestDatabase>() {
    let f = Fixture::<DB>::new("").await;
    for (column, value, word) in unsendable::<DB>() {
        let refused = f.try_execute(&insert::<DB>(column, &value)).await;
        let refused = refused
            .expect_err(&format!("{column} = {value:.60}"))
            .to_string();
        assert!(refused.contains(word), "{column}: {refused}");
    }
    let sendable = [
        ("topic", DB::text(&"ü".repeat(64))),
        ("ordering_key", DB::text(&"ü".repeat(512))),
        ("body", DB::bytes(&[0; 65_536])),
        ("body", DB::bytes(b"")),
        ("headers", DB::text("")),
        ("headers", DB::text("{}")),
        (
            "headers",
            DB::text("{\n\"a\":\t\"\\\\\",\n\"ü\" : \"😀\"\n}"),
        ),
        (
            "headers",
            DB::text(&format!("{{{}\"\":\"\"}}", "\"\":\"\",".repeat(2700))),
        ),
        (
            "headers",
            DB::text(r#" { "a" : "", "b": "\\u0000 \u0000 \" {" } "#),
        ),
    ];
    for (column, value) in &sendable {
        f.execute(&insert::<DB>(column, value)).await;
    }
    let mut tx = f.pool.begin_plain().await.expect("begins");
    let odd = Message::new("t", "").header("%", "_").header("", "😀\n");
    tx.publish(odd).await.expect("written");
    tx.commit().await.expect("commits");
    let found = f.pool.read(100, &[]).await.expect("readable");
    let defects: Vec<_> = found.iter().map(|row| row.defect.as_deref()).collect();
    assert_eq!(defects, [None; 10]);
}

pub(super) async fn old_outbox_migrates_and_its_invalid_rows_block_no_others<DB: TestDatabase>() {
    let f = Fixture::<DB>::new("DROP TABLE accede_outbox").await;
    let all = schema::print(&f.url).expect("a known scheme");
    let (before, _) = all
        .split_once("-- Makes accede_outbox refuse")
        .expect("migration 7");
    let mut connection = f.pool.plain().acquire().await.expect("a connection");
    DB::send(&mut connection, before.to_owned())
        .await
        .expect("created");
    drop(connection);
    let mut bad = unsendable::<DB>();
    if DB::ON == On::Sqlite {
        bad.push(("ordering_key", "CAST(X'ff' AS TEXT)".to_owned(), "key"));
    }
    for (column, value, _) in &bad {
        f.execute(&insert::<DB>(column, value)).await;
    }
    f.execute(&insert::<DB>("ordering_key", "'good'")).await;
    for _ in 0..2 {
        schema::create(&f.url).await.expect("migrated");
    }

    let mut found = f.pool.read(100, &[]).await.expect("readable");
    let good = found.pop().expect("all rows are kept");
    assert_eq!(
        (good.disposition, good.defect, found.len()),
        (Disposition::Send, None, bad.len())
    );
    // The migration has marked some rows as unsendable. Mark the remaining unsendable rows too, as
    // the relay would.
    for row in found
        .iter()
        .filter(|row| row.disposition == Disposition::Send)
    {
        let defect = row.defect.as_deref().expect("it cannot be sent");
        f.pool.set_aside(&row.row, defect).await.expect("set aside");
    }
    let wanted = accede_proto::v1::ListMessagesRequest {
        stuck: true,
        limit: 100,
        ..Default::default()
    };
    let stuck = crate::message::waiting(&f.url, &wanted)
        .await
        .expect("readable");
    assert_eq!(stuck.messages.len(), bad.len());
    for (stuck, (_, _, word)) in stuck.messages.iter().zip(bad) {
        assert!(
            stuck.problem.to_lowercase().contains(word),
            "{word}: {}",
            stuck.problem
        );
    }
    let backlog = f
        .pool
        .backlog("accede_outbox", std::time::Duration::ZERO)
        .await;
    backlog.expect("readable");
    let refused = f.try_execute(&insert::<DB>("topic", "''")).await;
    refused.expect_err("the table has its checks");
}
