//! Tests foreign keys with CASCADE and SET NULL.

pub(crate) mod generated;

use accede_test_servers::mariadb::is_mysql;

use super::{Fixture, On, TestDatabase, own, run, xid};
use crate::{Error, limits::MAX_ROWS_PER_BRANCH, schema};

pub(crate) use generated::generated_cascades_are_undone;

/// A schema with three levels of cascades, a diamond, a tree, a foreign key inside a primary key,
/// and a reference to a unique column.
const FORUM: &str = "
CREATE TABLE person (id INTEGER PRIMARY KEY, login VARCHAR(20) NOT NULL UNIQUE, bio VARCHAR(20));
CREATE TABLE post (id INTEGER PRIMARY KEY, author INTEGER NOT NULL, editor VARCHAR(20),
  FOREIGN KEY (author) REFERENCES person (id) ON DELETE CASCADE ON UPDATE CASCADE,
  FOREIGN KEY (editor) REFERENCES person (login) ON DELETE SET NULL ON UPDATE CASCADE);
CREATE TABLE reply (id INTEGER PRIMARY KEY, post INTEGER, parent INTEGER, author INTEGER,
  FOREIGN KEY (post) REFERENCES post (id) ON DELETE CASCADE ON UPDATE SET NULL,
  FOREIGN KEY (parent) REFERENCES reply (id) ON DELETE CASCADE,
  FOREIGN KEY (author) REFERENCES person (id) ON DELETE SET NULL ON UPDATE CASCADE);
CREATE TABLE vote (person INTEGER, post INTEGER, PRIMARY KEY (person, post),
  FOREIGN KEY (person) REFERENCES person (id) ON DELETE CASCADE ON UPDATE CASCADE,
  FOREIGN KEY (post) REFERENCES post (id) ON DELETE CASCADE ON UPDATE CASCADE);
CREATE TABLE reason (id INTEGER PRIMARY KEY, person INTEGER, post INTEGER,
  FOREIGN KEY (person, post) REFERENCES vote (person, post) ON DELETE CASCADE ON UPDATE CASCADE);
INSERT INTO person VALUES (1, 'ann', 'a'), (2, 'bob', 'b'), (3, 'cy', NULL);
INSERT INTO post VALUES (10, 1, 'bob'), (11, 1, 'ann'), (12, 2, 'ann');
INSERT INTO reply VALUES (25, 10, NULL, 2);
INSERT INTO reply VALUES (21, 12, 25, 1), (26, 12, NULL, 1);
INSERT INTO reply VALUES (20, 12, 21, 2);
INSERT INTO vote VALUES (1, 10), (2, 10), (1, 12);
INSERT INTO reason VALUES (30, 1, 10), (31, 2, 10), (32, 1, 12);";

const TABLES: &[&str] = &["person", "post", "reply", "vote", "reason"];

/// Each branch must do what plain SQL does, and its undo must restore every byte.
async fn undo_each<DB: TestDatabase>(branches: &[&[&str]]) {
    let f = Fixture::<DB>::new(FORUM).await.with_batch_undo();
    let before = f.dumps(TABLES).await;
    let (plain, mut rejected) = (Fixture::<DB>::new("").await, 0);
    'branches: for (number, statements) in (1..).zip(branches) {
        for table in TABLES.iter().rev() {
            plain
                .execute(&format!("DROP TABLE IF EXISTS {table}"))
                .await;
        }
        plain.execute(FORUM).await;
        let mut tx = f.pool.begin_in(xid(number)).await.expect("begins");
        for sql in *statements {
            let expected = plain
                .run_plain(sql)
                .await
                .map_err(|error| error.to_string());
            let done = run(&mut tx, sql).await;
            assert_eq!(
                done.as_ref().ok(),
                expected.as_ref().ok(),
                "{sql}: {done:?} {expected:?}"
            );
            if done.is_err() {
                rejected += 1;
                continue 'branches;
            }
        }
        tx.commit().await.expect("commits");
        let after = f.dumps(TABLES).await;
        assert_eq!(after, plain.dumps(TABLES).await, "{statements:?}");
        f.roll_back(xid(number), 1).await.expect(statements[0]);
        assert_eq!(f.dumps(TABLES).await, before, "{statements:?}");
        f.registrar.release();
    }
    // MySQL 9.7 itself rejects some of the deeper cascades.
    let tolerated = if is_mysql() && DB::ON == On::MariaDb {
        branches.len() - 3
    } else {
        0
    };
    assert!(rejected <= tolerated, "{rejected} were rejected");
}

pub(super) async fn deletes_are_undone_through_every_kind_of_foreign_key<DB: TestDatabase>() {
    let other: &[&str] = match DB::ON {
        On::Postgres => &[
            "WITH old AS (SELECT 1 AS id) DELETE FROM person p USING old, post WHERE p.id = old.id \
             AND post.author = p.id RETURNING p.login, post.id",
        ],
        On::MariaDb if is_mysql() => &["DELETE FROM reason"],
        On::MariaDb => &[
            "REPLACE INTO vote VALUES (1, 10)",
            "DELETE p FROM post p JOIN person a ON a.id = p.author WHERE a.login = 'bob'",
        ],
        On::Sqlite => &["REPLACE INTO vote VALUES (1, 10)", "DELETE FROM post"],
    };
    undo_each::<DB>(&[
        &["DELETE FROM person WHERE id = 1"],
        &["DELETE FROM person WHERE id = 3"],
        &["DELETE FROM person"],
        &["DELETE FROM reply WHERE id = 25"],
        &[
            "DELETE FROM vote WHERE post = 10",
            "DELETE FROM post WHERE id = 10",
        ],
        &[
            "INSERT INTO reply VALUES (27, 11, 20, 3)",
            "DELETE FROM person WHERE login = 'bob'",
        ],
        &[
            "DELETE FROM person WHERE id = 2",
            "INSERT INTO person VALUES (2, 'bob', 'again')",
        ],
        other,
    ])
    .await;
}

pub(super) async fn key_updates_are_undone_through_every_kind_of_foreign_key<DB: TestDatabase>() {
    let upsert = match DB::ON {
        On::MariaDb => {
            "INSERT INTO person VALUES (2, 'x', 'x'), (4, 'di', 'x') \
             ON DUPLICATE KEY UPDATE login = 'rob'"
        }
        _ => {
            "INSERT INTO person VALUES (2, 'x', 'x'), (4, 'di', 'x') \
             ON CONFLICT (id) DO UPDATE SET login = 'rob'"
        }
    };
    undo_each::<DB>(&[
        &["UPDATE person SET id = 1, login = 'ann', bio = 'same keys' WHERE id = 1"],
        &["UPDATE person SET login = 'anne' WHERE id = 1"],
        &["UPDATE person SET id = id + 100"],
        &["UPDATE post SET id = 13 WHERE id = 10"],
        &[
            "UPDATE person SET id = 7 WHERE id = 1",
            "UPDATE person SET id = 1 WHERE id = 2",
        ],
        &[
            "UPDATE person SET id = 7 WHERE id = 1",
            "DELETE FROM vote WHERE person = 7",
        ],
        &[upsert],
        // The person's id changes while posts reference only the person's other unique column.
        &[
            "UPDATE post SET editor = 'cy'",
            "UPDATE person SET id = 9 WHERE id = 3",
        ],
    ])
    .await;
}

/// Test cases: the type and value of the referenced column, then those of the referencing column.
const PAIRS: &[(Option<On>, [&str; 4])] = &[
    (None, ["DECIMAL(6, 2)", "1.5", "DECIMAL(6, 2)", "1.50"]),
    (None, ["VARCHAR(9)", "'it''s'", "VARCHAR(30)", "'it''s'"]),
    (
        Some(On::MariaDb),
        ["VARCHAR(9)", "'Ann'", "VARCHAR(9)", "'aNN'"],
    ),
    (
        Some(On::MariaDb),
        ["BINARY(2)", "X'00FF'", "BINARY(2)", "X'00FF'"],
    ),
    (
        Some(On::MariaDb),
        [
            "BIGINT UNSIGNED",
            "18446744073709551615",
            "BIGINT UNSIGNED",
            "18446744073709551615",
        ],
    ),
    (Some(On::Postgres), ["bigint", "1", "smallint", "1"]),
    (Some(On::Postgres), ["numeric", "1.00", "int", "1"]),
    (Some(On::Postgres), ["char(5)", "'a'", "varchar", "'a  '"]),
    (
        Some(On::Postgres),
        ["hidden.citext", "'Ann'", "hidden.citext", "'aNN'"],
    ),
    (
        Some(On::Postgres),
        [
            "text COLLATE nocase",
            "'Ann'",
            "text COLLATE nocase",
            "'aNN'",
        ],
    ),
    (
        Some(On::Postgres),
        ["text COLLATE \"C\"", "'a'", "text COLLATE \"POSIX\"", "'a'"],
    ),
    (Some(On::Postgres), ["mood", "'ok'", "mood", "'ok'"]),
    (Some(On::Postgres), ["positive", "1", "int", "1"]),
    (Some(On::Postgres), ["int[]", "'{1}'", "int[]", "'{1}'"]),
    (
        Some(On::Postgres),
        ["interval", "'1 day'", "interval", "'24 hours'"],
    ),
];

pub(super) async fn cascades_compare_values_as_the_foreign_key_does<DB: TestDatabase>() {
    let types = match DB::ON {
        On::Postgres => {
            "CREATE SCHEMA hidden; CREATE EXTENSION citext SCHEMA hidden;
             CREATE TYPE mood AS ENUM ('ok'); CREATE DOMAIN positive AS int CHECK (VALUE > 0)"
        }
        _ => "",
    };
    let f = Fixture::<DB>::new(types).await;
    // The PostgreSQL 14 of the tests is built without ICU.
    let has_icu = DB::ON == On::Postgres && !accede_test_servers::postgres::is_14();
    if has_icu {
        f.execute("CREATE COLLATION nocase (provider = icu, locale = 'und-u-ks-level2', deterministic = false)").await;
    }
    let pairs = PAIRS
        .iter()
        .filter(|(_, [parent, ..])| has_icu || *parent != "text COLLATE nocase")
        .filter(|(on, _)| on.is_none_or(|on| on == DB::ON));
    for (n, (_, [parent, value, child, reference])) in (1..).zip(pairs) {
        f.execute(&format!(
            "CREATE TABLE p{n} (id INTEGER PRIMARY KEY, k {parent} UNIQUE);
             CREATE TABLE c{n} (id INTEGER PRIMARY KEY, k {child},
               FOREIGN KEY (k) REFERENCES p{n} (k) ON DELETE CASCADE ON UPDATE CASCADE);
             INSERT INTO p{n} VALUES (1, {value}); INSERT INTO c{n} VALUES (1, {reference}), (2, NULL)"
        ))
        .await;
        let child = format!("c{n}");
        let before = f.dump(&child).await;
        let statements = [
            format!("DELETE FROM p{n}"),
            format!("UPDATE p{n} SET k = NULL"),
        ];
        for (number, sql) in (2 * n..).zip(&statements) {
            f.branch(xid(number), &[sql]).await.expect(parent);
            assert_ne!(f.dump(&child).await, before, "{parent}");
            f.roll_back(xid(number), 1).await.expect(parent);
            assert_eq!(f.dump(&child).await, before, "{parent}");
            f.registrar.release();
        }
    }
}

pub(super) async fn rows_that_a_cascade_changed_are_locked<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(FORUM).await;
    let delete = ["DELETE FROM person WHERE id = 2"];
    f.branch(xid(1), &delete).await.expect("commits");
    for sql in [
        "UPDATE post SET editor = 'cy' WHERE id = 10",
        "INSERT INTO reason VALUES (31, NULL, NULL)",
    ] {
        let error = f.branch(xid(2), &[sql]).await.expect_err(sql);
        assert!(matches!(own(&error), Error::Refused(_)), "{sql}: {error}");
    }
    let elsewhere = ["UPDATE post SET editor = NULL WHERE id = 11"];
    f.branch(xid(3), &elsewhere).await.expect("not reached");
}

pub(super) async fn rollback_to_savepoint_discards_cascaded_changes<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(FORUM).await;
    let before = f.dumps(TABLES).await;
    let statements = [
        "SAVEPOINT a",
        "UPDATE person SET login = 'anne' WHERE id = 1",
        "DELETE FROM reason",
        "DELETE FROM reply WHERE id = 25",
        "ROLLBACK TO a",
        "DELETE FROM vote WHERE person = 2",
    ];
    f.branch(xid(1), &statements).await.expect("commits");
    assert_eq!(f.dump("person").await, before[0]);
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.dumps(TABLES).await, before);
}

/// A writer holds a new child uncommitted while the DELETE starts, so the DELETE waits for it.
pub(super) async fn cascade_records_a_concurrently_inserted_child_row<DB: TestDatabase>() {
    let waiting = match DB::ON {
        On::Postgres => {
            "SELECT count(*) FROM pg_stat_activity \
             WHERE datname = current_database() AND wait_event_type = 'Lock'"
        }
        _ => {
            "SELECT COUNT(*) FROM information_schema.PROCESSLIST \
             WHERE DB = DATABASE() AND INFO LIKE '%FOR UPDATE' AND ID <> CONNECTION_ID()"
        }
    };
    for child in ["(13, 3, NULL)", "(13, 1, 'cy')"] {
        let f = Fixture::<DB>::new(FORUM).await;
        let mut writer = f.pool.begin_plain().await.expect("begins");
        let insert = format!("INSERT INTO post VALUES {child}");
        run(&mut writer, &insert).await.expect("inserts");
        let commit = async {
            while f.number(waiting).await == 0 {
                tokio::task::yield_now().await;
            }
            writer.commit().await.expect("commits");
        };
        let delete = f.branch(xid(1), &["DELETE FROM person WHERE id = 3"]);
        tokio::join!(delete, commit).0.expect("deletes");
        f.roll_back(xid(1), 1).await.expect("undone");
        let plain = Fixture::<DB>::new(&format!("{FORUM}{insert}")).await;
        assert_eq!(f.dumps(TABLES).await, plain.dumps(TABLES).await);
    }
}

pub(super) async fn cascade_is_undone_at_the_row_limit_and_refused_above_it<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(FORUM).await;
    let posts: Vec<String> = (1..MAX_ROWS_PER_BRANCH)
        .map(|number| format!("({}, 3, NULL)", 100 + number))
        .collect();
    f.execute(&format!("INSERT INTO post VALUES {}", posts.join(", ")))
        .await;
    let before = f.dumps(TABLES).await;
    let delete = ["DELETE FROM person WHERE id = 3"];
    f.branch(xid(1), &delete).await.expect("at the limit");
    f.roll_back(xid(1), 1).await.expect("undone");
    assert!(f.dumps(TABLES).await == before);
    f.registrar.release();
    f.execute("INSERT INTO post VALUES (99, 3, NULL)").await;
    let error = f
        .branch(xid(2), &delete)
        .await
        .expect_err("above the limit");
    assert!(matches!(own(&error), Error::TooLarge { .. }), "{error}");
    // An UPDATE that leaves the key unchanged locks none of the referencing rows.
    let same = ["UPDATE person SET id = 3, bio = 'c' WHERE id = 3"];
    f.branch(xid(3), &same).await.expect("no cascade");
    assert_eq!(f.registrar.last().expect("registered").row_locks.len(), 1);
}

const KEYLESS: &str = "CREATE TABLE visit (post INTEGER,
  FOREIGN KEY (post) REFERENCES post (id) ON DELETE CASCADE ON UPDATE CASCADE);
  INSERT INTO visit VALUES (10), (11)";

pub(super) async fn a_cascade_into_a_table_that_cannot_be_undone_is_refused<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(&format!("{FORUM}{KEYLESS}")).await;
    let before = f.dumps(&["visit", "post"]).await;
    for sql in ["DELETE FROM person", "UPDATE post SET id = 9 WHERE id = 11"] {
        let error = f.branch(xid(1), &[sql]).await.expect_err(sql).to_string();
        let words = ["visit", "foreign keys pass", "no primary key"];
        assert!(words.iter().all(|word| error.contains(word)), "{error}");
    }
    assert_eq!(f.dumps(&["visit", "post"]).await, before);
    if DB::ON == On::MariaDb && is_mysql() {
        let error = f
            .branch(xid(1), &["REPLACE INTO vote VALUES (1, 10)"])
            .await;
        assert!(error.expect_err("refused").to_string().contains("version"));
    }
    let same = ["UPDATE post SET id = 10, editor = NULL WHERE id = 10"];
    f.branch(xid(1), &same).await.expect("the key stays");
}

pub(super) async fn schema_check_lists_supported_writes_per_table<DB: TestDatabase>() {
    let f = Fixture::<DB>::new(&format!("{FORUM}{KEYLESS}")).await;
    let tables = schema::tables(&f.url).await.expect("checked");
    let show = |table: &schema::TableSupport| {
        let refusals = [&table.insert, &table.update, &table.delete];
        let verdicts = refusals.map(|refusal| if refusal.is_some() { "-" } else { "+" });
        let name = table.table.trim_start_matches("public.");
        format!("{name}{}", verdicts.concat())
    };
    let shown: Vec<String> = tables.iter().map(show).collect();
    let expected = match DB::ON {
        On::Sqlite => "person+++ post+++ reason+++ reply+++ visit+++ vote+++",
        _ => "person++- post++- reason+++ reply+++ visit--- vote+++",
    };
    assert_eq!(shown.join(" "), expected, "{tables:?}");
    if let Some(refusal) = &tables[0].delete {
        assert!(refusal.reason.contains("visit: "), "{refusal:?}");
        assert!(refusal.advice.contains("primary key"), "{refusal:?}");
    }
}
