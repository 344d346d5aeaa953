//! Tables of format 1 must open, and today's code must write the same rows.
//!
//! `new.txt` is a log from its beginning. `restored.txt` began as a backup of that one, and was
//! retired. Each line has the columns of a row, without `server`, and its body in hex.

use std::path::Path;

use accede_log::backup::Backup;
use accede_log::rows::{Kind, offline};
use accede_test_servers::mariadb::is_mysql;

use crate::fixture::{Db, on};
use crate::machine::{Initials, instance, lead, put};

const NEW: &str = include_str!("../golden/v1/new.txt");
const RESTORED: &str = include_str!("../golden/v1/restored.txt");

on!([postgres, mariadb] {
    format_1_log_opens_and_continues,
    format_1_snapshot_opens_and_its_log_is_retired_with_the_same_row,
    new_log_has_the_bodies_of_format_1,
    restore_writes_the_rows_of_format_1,
});

/// Creates the tables and inserts rows without the code under test.
async fn load<'a>(db: &Db, lines: impl IntoIterator<Item = &'a str>) {
    let (schema, unhex, server) = if db.is_postgres() {
        (
            include_str!("../golden/v1/postgres.sql"),
            ("decode('", "', 'hex')"),
            "(SELECT concat(system_identifier, '/00000001/', pg_relation_filepath('accede_log')) \
          FROM pg_control_system())",
        )
    } else {
        (
            include_str!("../golden/v1/mysql.sql"),
            ("x'", "'"),
            if is_mysql() {
                "@@server_uuid"
            } else {
                "@@server_id"
            },
        )
    };
    let mut admin = db.admin().await;
    admin
        .run("DROP TABLE IF EXISTS accede_log, accede_log_snapshot, accede_log_instance")
        .await;
    admin.run(schema.trim_end()).await;
    for line in lines {
        let (columns, body) = line.split_once(':').unwrap();
        let body = [unhex.0, body, unhex.1].concat();
        let values = match columns.split(' ').collect::<Vec<_>>()[..] {
            ["row", idx, span, kind, chain] => {
                format!("accede_log VALUES ({idx}, {span}, {kind}, '{chain}', {server}, {body})")
            }
            ["part", idx, digest, part] => {
                format!("accede_log_snapshot VALUES ({idx}, '{digest}', {part}, {body})")
            }
            _ => panic!("unknown line {line}"),
        };
        admin.run(&format!("INSERT INTO {values}")).await;
    }
}

async fn dump(db: &Db) -> Vec<String> {
    let hex = if db.is_postgres() {
        "encode(body, 'hex')"
    } else {
        "lower(hex(body))"
    };
    db.run(&format!(
        "SELECT concat(concat_ws(' ', 'row', idx, span, kind, chain), ':', {hex}) \
           FROM accede_log ORDER BY idx; \
         SELECT concat(concat_ws(' ', 'part', idx, digest, part), ':', {hex}) \
           FROM accede_log_snapshot ORDER BY idx, part"
    ))
    .await
}

fn is(line: &str, kind: Kind) -> bool {
    line.starts_with("row") && line.split(' ').nth(3) == Some(&kind.0.to_string())
}

/// Leads the log for some entries. Returns the state after them.
async fn serve(db: &Db, entries: &[&'static str]) -> String {
    let (log, mut state) = (lead(&instance(db, u64::MAX)).await, String::new());
    for entry in entries {
        state = put(&log, *entry).await;
    }
    log.shutdown().await.unwrap();
    state
}

async fn back_up(db: &Db, is_final: bool) -> Backup {
    let instance = instance(db, u64::MAX);
    let bytes = offline::backup(&instance, Initials::default(), is_final).await;
    Backup::read(bytes.unwrap()).unwrap()
}

async fn restore(db: &Db, backup: &Backup) {
    let instance = instance(db, u64::MAX);
    offline::restore(&instance, backup, Initials::default())
        .await
        .unwrap();
}

async fn format_1_log_opens_and_continues(db: &Db) {
    load(db, NEW.lines()).await;
    assert_eq!(serve(db, &["x"]).await, "abx");
}

async fn format_1_snapshot_opens_and_its_log_is_retired_with_the_same_row(db: &Db) {
    let before = || RESTORED.lines().filter(|line| !is(line, Kind::RETIRED));
    load(db, before()).await;
    back_up(db, true).await;
    assert_eq!(dump(db).await, RESTORED.lines().collect::<Vec<_>>());
    load(db, before()).await;
    assert_eq!(serve(db, &["x"]).await, "ab!gx");
}

/// Removes the varint at the beginning of some hex.
fn after_varint(hex: &str) -> &str {
    let mut bytes = (0..hex.len()).step_by(2);
    let last = bytes.find(|at| hex[*at..] < *"80").unwrap();
    &hex[last + 2..]
}

/// The kinds and bodies of rows, without heartbeats and without what is random.
fn bodies<'a>(lines: impl IntoIterator<Item = &'a str>) -> Vec<(&'a str, &'a str)> {
    let body = |line: &'a str| {
        let (kind, body) = (line.split(' ').nth(3)?, line.split_once(':')?.1);
        match () {
            () if is(line, Kind::ENTRIES) && body.is_empty() => None,
            () if is(line, Kind::HEADER) => Some((kind, &body[..8])),
            () if is(line, Kind::LEAD) => Some((kind, after_varint(&body[2..]))),
            () => Some((kind, body)),
        }
    };
    lines.into_iter().filter_map(body).collect()
}

async fn new_log_has_the_bodies_of_format_1(db: &Db) {
    serve(db, &["alpha", "beta"]).await;
    let written = dump(db).await;
    assert_eq!(
        bodies(written.iter().map(String::as_str)),
        bodies(NEW.lines())
    );
}

/// The header is random, so this repeats the restore that wrote it.
async fn restore_writes_the_rows_of_format_1(db: &Db) {
    load(db, NEW.lines()).await;
    let backup = back_up(db, false).await;
    load(db, RESTORED.lines().take(2)).await;
    restore(db, &backup).await;
    let (written, golden) = (dump(db).await, RESTORED.lines().collect::<Vec<_>>());
    let ([rows @ .., head, part], [.., golden_head, golden_part]) = (&written[..], &golden[..])
    else {
        panic!("no snapshot in {written:?}");
    };
    assert_eq!(rows, &golden[..3]);
    assert_eq!(part, golden_part);
    // The head ends with its writer, which has a random id.
    let fixed = golden_head.find(':').unwrap() + 1 + 2 * (34 + 2 + 1);
    assert_eq!(head[..fixed], golden_head[..fixed]);
}

#[tokio::test]
#[ignore = "writes the files of the current version; only for a new version"]
async fn write_golden_files_for_a_new_format_version() {
    assert!(NEW.is_empty(), "golden files are never written again");
    let (new, restored) = (Db::postgres().await, Db::postgres().await);
    serve(&new, &["alpha", "beta"]).await;
    restore(&restored, &back_up(&new, false).await).await;
    serve(&restored, &["gamma"]).await;
    back_up(&restored, true).await;
    for (db, name) in [(new, "new.txt"), (restored, "restored.txt")] {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/v1");
        std::fs::write(path.join(name), dump(&db).await.join("\n") + "\n").unwrap();
    }
}
