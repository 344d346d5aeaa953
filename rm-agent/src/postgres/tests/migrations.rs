//! Tests migrations between a branch and its undo. The undo must restore the rows exactly, or
//! become stuck.

use std::process::{Command, Stdio};

use accede_test_servers::postgres;

use super::{
    Fixture, PhaseTwoError, UndoPolicy,
    suite::{run, stuck},
    xid,
};
use crate::at::codec::UndoRecord;

const ACCOUNT: &str = "
CREATE TABLE account (id int PRIMARY KEY, balance int, debt int, code int UNIQUE, note text,
  twice int GENERATED ALWAYS AS (2 * balance) STORED);
INSERT INTO account VALUES (1, 100, 99, 1), (2, 200, 0, 2);";

const PARTITIONED: &str = "
CREATE TABLE account (id int PRIMARY KEY, balance int, debt int) PARTITION BY RANGE (id);
CREATE TABLE low PARTITION OF account FOR VALUES FROM (0) TO (10);
CREATE TABLE high PARTITION OF account FOR VALUES FROM (10) TO (20);
INSERT INTO account VALUES (1, 100, 99), (2, 200, 0);";

/// A trigger that changes nothing. Its presence makes every undo run with triggers disabled.
const TRIGGER: &str = "
CREATE FUNCTION pass() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN coalesce(NEW, OLD); END';
CREATE TRIGGER pass BEFORE INSERT OR UPDATE OR DELETE ON account FOR EACH ROW EXECUTE FUNCTION pass();";

const TAKE: &str = "UPDATE account SET balance = balance - 1 WHERE id = 1";
const INSERT: &str = "INSERT INTO account VALUES (3, 1, 1)";
const DELETE: &str = "DELETE FROM account WHERE id = 1";
const RECODE: &str = "UPDATE account SET code = 7 WHERE id = 1";
const ANY: &[&str] = &[TAKE, INSERT, DELETE];

const REPLACE: &str = "ALTER TABLE account RENAME TO account_old;
    CREATE TABLE account (LIKE account_old INCLUDING ALL)";
const REFILL: &str = "CREATE TABLE copy (LIKE account INCLUDING ALL);
    INSERT INTO copy SELECT id, balance, debt, code FROM account; DROP TABLE account;
    ALTER TABLE copy RENAME TO account";
const BACKFILL: &str = "ALTER TABLE account ADD wide bigint; UPDATE account SET wide = balance";
const MIRROR: &str = "CREATE TABLE mirror AS SELECT id, balance FROM account;
    CREATE FUNCTION mirror() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
      DELETE FROM mirror WHERE id = OLD.id;
      INSERT INTO mirror SELECT NEW.id, NEW.balance WHERE TG_OP <> 'DELETE'; RETURN NULL; END $$;
    CREATE TRIGGER mirror AFTER INSERT OR UPDATE OR DELETE ON account FOR EACH ROW
      EXECUTE FUNCTION mirror()";

/// Text that the error of a stuck undo must contain; `None` if the undo must restore the rows
/// exactly.
type Outcome = Option<&'static str>;

/// The statements to try as branches, a migration, and the expected outcome of an undo with
/// triggers enabled and disabled.
type MigrationCase = (&'static [&'static str], &'static str, [Outcome; 2]);

const EXACT: [Outcome; 2] = [None; 2];

const fn stuck_on(words: &'static str) -> [Outcome; 2] {
    [Some(words); 2]
}

const TABLE_CASES: &[MigrationCase] = &[
    (ANY, REPLACE, stuck_on("not the table")),
    (ANY, REFILL, stuck_on("not the table")),
    (
        ANY,
        "CREATE SCHEMA attic; ALTER TABLE account SET SCHEMA attic;
         CREATE TABLE account (LIKE attic.account INCLUDING ALL)",
        stuck_on("not the table"),
    ),
    (
        ANY,
        "ALTER TABLE account RENAME TO other; ALTER TABLE other RENAME TO account",
        EXACT,
    ),
    (
        ANY,
        "CREATE INDEX ON account (debt); GRANT SELECT ON account TO PUBLIC;
         ALTER TABLE account ALTER balance SET NOT NULL, ALTER balance SET DEFAULT 0",
        EXACT,
    ),
    (ANY, "CLUSTER account USING account_pkey", EXACT),
    (ANY, MIRROR, [None, Some("trigger mirror")]),
    (
        ANY,
        "CREATE OR REPLACE FUNCTION pass() RETURNS trigger LANGUAGE plpgsql AS
           'BEGIN PERFORM 1; RETURN coalesce(NEW, OLD); END'",
        [None, Some("trigger pass")],
    ),
    (ANY, "DROP TRIGGER IF EXISTS pass ON account", EXACT),
    (
        ANY,
        "CREATE RULE tell AS ON UPDATE TO account DO ALSO NOTIFY account",
        stuck_on("rule tell"),
    ),
    (
        &[RECODE],
        "CREATE TABLE card (code int REFERENCES account (code) ON UPDATE SET NULL);
         INSERT INTO card SELECT code FROM account",
        stuck_on("card_code_fkey"),
    ),
    (
        &[INSERT],
        "CREATE TABLE card (id int REFERENCES account ON DELETE CASCADE);
         INSERT INTO card SELECT id FROM account",
        stuck_on("card_id_fkey"),
    ),
    (
        &[DELETE],
        "ALTER TABLE account ADD CONSTRAINT apart EXCLUDE (debt WITH =) DEFERRABLE",
        [None, Some("constraint apart")],
    ),
];

const COLUMN_CASES: &[MigrationCase] = &[
    (
        ANY,
        "ALTER TABLE account ADD a text, ADD b boolean DEFAULT false, ADD c int[] DEFAULT '{1,2}'",
        EXACT,
    ),
    (
        ANY,
        "ALTER TABLE account ADD more int GENERATED ALWAYS AS (balance + 1) STORED",
        EXACT,
    ),
    (ANY, "ALTER TABLE account DROP note", EXACT),
    (ANY, BACKFILL, stuck_on("added since the branch ran")),
    (
        ANY,
        "ALTER TABLE account RENAME balance TO x; ALTER TABLE account RENAME debt TO balance;
         ALTER TABLE account RENAME x TO debt",
        stuck_on("dropped or renamed"),
    ),
    (
        ANY,
        "ALTER TABLE account RENAME balance TO old; ALTER TABLE account ADD balance int;
         UPDATE account SET balance = old",
        stuck_on("dropped or renamed"),
    ),
    (
        &[DELETE, "UPDATE account SET debt = 0"],
        "ALTER TABLE account ALTER debt TYPE int USING debt * 100",
        stuck_on("rewritten"),
    ),
    (
        &[TAKE],
        "ALTER TABLE account ALTER debt TYPE bigint USING debt * 100",
        EXACT,
    ),
    (
        &[TAKE],
        "ALTER TABLE account ALTER twice DROP EXPRESSION",
        stuck_on("added since the branch ran"),
    ),
];

const PARTITION_CASES: &[MigrationCase] = &[
    (
        ANY,
        "ALTER TABLE account DETACH PARTITION low; CREATE TABLE rest PARTITION OF account DEFAULT",
        stuck_on("detached"),
    ),
    (
        ANY,
        "CREATE TABLE higher PARTITION OF account FOR VALUES FROM (20) TO (30)",
        EXACT,
    ),
    (&[TAKE, INSERT], "DROP TABLE high", EXACT),
    (
        ANY,
        "ALTER TABLE account ADD flag boolean DEFAULT false",
        EXACT,
    ),
    (ANY, BACKFILL, stuck_on("added since the branch ran")),
    (
        &[INSERT],
        "CREATE TABLE card (id int REFERENCES low ON DELETE CASCADE);
         INSERT INTO card SELECT id FROM account",
        stuck_on("card_id_fkey"),
    ),
];

/// `home` is a composite type, and `past` has one behind an array, a domain and another composite.
const COMPOSITE: &str = "
CREATE TYPE addr AS (street text, city text); CREATE TYPE spot AS (x int, y int);
CREATE DOMAIN place AS spot; CREATE TYPE stay AS (places place[]);
CREATE TABLE account (id int PRIMARY KEY, balance int, home addr, past stay[]);
INSERT INTO account VALUES
  (1, 100, ('Main St', 'Oslo'), ARRAY[ROW(ARRAY[(1, 2)::place])::stay]), (2, 200, NULL, NULL);";

const SHIFT: &str = "ALTER TYPE addr DROP ATTRIBUTE street, ADD ATTRIBUTE zip text";
const MOVE: &str = "UPDATE account SET home = NULL, past = NULL WHERE id = 1";

const COMPOSITE_CASES: &[MigrationCase] = &[
    (&[DELETE, MOVE], SHIFT, stuck_on("column home")),
    (&[TAKE], SHIFT, EXACT),
    (
        &[DELETE],
        "ALTER TYPE addr DROP ATTRIBUTE city, ADD ATTRIBUTE city text",
        stuck_on("column home"),
    ),
    (
        &[DELETE, MOVE],
        "ALTER TYPE spot DROP ATTRIBUTE x, ADD ATTRIBUTE z int",
        stuck_on("column past"),
    ),
    (&[DELETE, MOVE], "CLUSTER account USING account_pkey", EXACT),
];

/// All rows of the tables in a schema.
async fn contents(f: &Fixture, schema: &str) -> Vec<Vec<String>> {
    let tables =
        format!("SELECT tablename::text FROM pg_tables WHERE schemaname = '{schema}' ORDER BY 1");
    let mut contents = Vec::new();
    for table in f.rows(&tables).await {
        contents.push(f.dump(&format!("{schema}.{table}")).await);
    }
    contents
}

/// Runs a script that creates its objects in `schema`.
async fn execute_in(f: &Fixture, schema: &str, script: &str) {
    let script = script.replace("attic", &format!("{schema}_attic"));
    let start = format!("CREATE SCHEMA IF NOT EXISTS {schema}; SET LOCAL search_path = {schema}");
    // The undo fires triggers under its own search path.
    let script = script.replace("INTO mirror", &format!("INTO {schema}.mirror"));
    let script = script.replace("FROM mirror", &format!("FROM {schema}.mirror"));
    f.execute(&format!("{start}; {script}")).await;
}

/// Runs each case in its own schema. A twin schema, in which no branch has run, gives the expected
/// rows.
async fn run_cases(setup: &str, cases: &[MigrationCase]) {
    // Try a batch undo first, and fall back to an individual undo.
    let f = Fixture::new("").await.with_batch_undo();
    let mut number = 0;
    for (branches, migration, outcomes) in cases {
        for (trigger, outcome) in ["", TRIGGER].iter().zip(outcomes) {
            for branch in *branches {
                number += 1;
                let (own, twin) = (format!("own{number}"), format!("twin{number}"));
                let case = format!("{branch}; {migration}; {trigger}");
                execute_in(&f, &own, &format!("{setup}{trigger}")).await;
                let branch = branch.replace("account", &format!("{own}.account"));
                f.branch(xid(number), &[&branch]).await.expect(&case);
                execute_in(&f, &own, migration).await;
                let mut expected = contents(&f, &own).await;
                match (f.roll_back(xid(number), 1).await, outcome) {
                    (Ok(()), None) => {
                        execute_in(&f, &twin, &format!("{setup}{trigger}{migration}")).await;
                        expected = contents(&f, &twin).await;
                    }
                    (result @ Err(_), Some(words)) => {
                        let (reason, difference, _) = stuck(result);
                        let report = format!("{reason}\n{difference}");
                        assert!(report.contains(words), "{case}: {report}");
                    }
                    (other, _) => panic!("{case}: {other:?}"),
                }
                assert_eq!(contents(&f, &own).await, expected, "{case}");
            }
        }
    }
}

#[tokio::test]
async fn undo_after_table_migration_is_exact_or_stuck() {
    run_cases(ACCOUNT, TABLE_CASES).await;
}

#[tokio::test]
async fn undo_after_column_migration_is_exact_or_stuck() {
    run_cases(ACCOUNT, COLUMN_CASES).await;
}

#[tokio::test]
async fn undo_after_partition_migration_is_exact_or_stuck() {
    run_cases(PARTITIONED, PARTITION_CASES).await;
}

#[tokio::test]
async fn undo_after_composite_type_migration_is_exact_or_stuck() {
    run_cases(COMPOSITE, COMPOSITE_CASES).await;
}

#[tokio::test]
async fn stuck_reason_quotes_database_message_without_source_line() {
    let f = Fixture::new(ACCOUNT).await;
    f.branch(xid(1), &[TAKE]).await.expect("commits");
    f.execute("ALTER TABLE account ADD CONSTRAINT odd CHECK (balance <> 100)")
        .await;
    let (reason, ..) = stuck(f.roll_back(xid(1), 1).await);
    assert!(reason.contains("odd"), "{reason}");
    assert!(!reason.contains(" at line "), "{reason}");
}

#[tokio::test]
async fn forced_undo_succeeds_when_stuck_reason_suggests_apply() {
    let convert = "ALTER TABLE account ALTER debt TYPE int USING debt + 0";
    for migration in [REFILL, BACKFILL, MIRROR, convert] {
        let f = Fixture::new(&format!("{ACCOUNT}{TRIGGER}")).await;
        let rows = "(SELECT id, balance, debt FROM account)";
        let before = f.dump(rows).await;
        let branch = [INSERT, "DELETE FROM account WHERE id = 2", TAKE];
        f.branch(xid(1), &branch).await.expect("commits");
        f.execute(migration).await;
        let (reason, ..) = stuck(f.roll_back(xid(1), 1).await);
        assert!(reason.contains("repair with apply"), "{reason}");
        f.roll_back_by(xid(1), 1, UndoPolicy::Forced)
            .await
            .expect(migration);
        assert_eq!(f.dump(rows).await, before, "{migration}");
    }
}

#[tokio::test]
async fn forced_undo_is_stuck_if_a_trigger_skips_the_write() {
    let f = Fixture::new(ACCOUNT).await;
    f.branch(xid(1), &[TAKE]).await.expect("commits");
    f.execute(&TRIGGER.replace("coalesce(NEW, OLD)", "NULL"))
        .await;
    stuck(f.roll_back_by(xid(1), 1, UndoPolicy::Forced).await);
}

/// The migration begins before the branch, and commits while the undo waits for the table's lock.
#[tokio::test]
async fn undo_detects_migration_that_commits_while_it_waits() {
    let waiting = "SELECT count(*) FROM pg_stat_activity \
                   WHERE datname = current_database() AND wait_event_type = 'Lock'";
    for (branch, script) in [(INSERT, REPLACE), (TAKE, BACKFILL), (TAKE, MIRROR)] {
        let f = Fixture::new(&format!("{ACCOUNT}{TRIGGER}")).await;
        let mut migration = f.pool.plain().begin().await.expect("begins");
        run(&mut *migration, "CREATE TABLE first_step ()")
            .await
            .expect("runs");
        f.branch(xid(1), &[branch]).await.expect("commits");
        sqlx::raw_sql(script)
            .execute(&mut *migration)
            .await
            .expect(script);
        let commit = async {
            while f.number(waiting).await == 0 {
                tokio::task::yield_now().await;
            }
            migration.commit().await.expect("commits");
        };
        let (undone, ()) = tokio::join!(f.roll_back(xid(1), 1), commit);
        stuck(match undone {
            Err(PhaseTwoError::Failed { .. }) => f.roll_back(xid(1), 1).await,
            undone => undone,
        });
    }
}

#[tokio::test]
async fn open_transactions_are_undone_after_a_dump_and_restore() {
    let f = Fixture::new(&format!(
        "{ACCOUNT}{TRIGGER} CREATE TYPE mood AS ENUM ('sad', 'ok');
         CREATE TYPE addr AS (gone int, city text); ALTER TYPE addr DROP ATTRIBUTE gone;
         ALTER TABLE account DROP note, ADD mood mood DEFAULT 'sad', ADD home addr;
         UPDATE account SET home = ROW('Oslo')"
    ))
    .await;
    let before = f.dump("account").await;
    let branch = [INSERT, DELETE, "UPDATE account SET mood = 'ok'"];
    f.branch(xid(1), &branch).await.expect("commits");
    let copy = dump_and_restore(&f).await;
    copy.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(copy.dump("account").await, before);
}

#[tokio::test]
async fn type_oids_inside_values_are_no_dirty_write_after_a_dump_and_restore() {
    let f = Fixture::new(
        "CREATE TYPE mood AS ENUM ('sad', 'ok'); CREATE TYPE day AS (n int, mood mood);
         CREATE TABLE t (id int PRIMARY KEY, moods mood[], days day[]);
         INSERT INTO t SELECT n, '{sad,NULL}', ARRAY[(n, 'ok')::day] FROM generate_series(1, 4) n",
    )
    .await;
    let before = f.dump("t").await;
    let branches: [&[&str]; 3] = [
        &[
            r#"INSERT INTO t VALUES (5, '{}', '{"(5,)"}')"#,
            "UPDATE t SET moods = '{ok}', days = '{}' WHERE id = 1",
            "DELETE FROM t WHERE id = 2",
        ],
        // Only the before image has an oid.
        &["UPDATE t SET moods = NULL WHERE id = 3"],
        &["UPDATE t SET moods = '{ok}' WHERE id = 4"],
    ];
    for (number, branch) in (1..).zip(branches) {
        f.registrar.release();
        f.branch(xid(number), branch).await.expect("commits");
    }
    let copy = dump_and_restore(&f).await;
    copy.roll_back(xid(1), 1).await.expect("undone");
    copy.roll_back(xid(2), 1).await.expect("undone");
    copy.execute("UPDATE t SET moods = '{sad}' WHERE id = 4")
        .await;
    let (reason, ..) = stuck(copy.roll_back(xid(3), 1).await);
    assert!(reason.contains("dirty write"), "{reason}");
    // The server now rejects the after image, which `apply` does not need.
    copy.execute("ALTER TYPE mood RENAME VALUE 'ok' TO 'fine'")
        .await;
    copy.roll_back_by(xid(3), 1, UndoPolicy::Forced)
        .await
        .expect("applied");
    copy.execute("ALTER TYPE mood RENAME VALUE 'fine' TO 'ok'")
        .await;
    assert_eq!(copy.dump("t").await, before);
}

async fn dump_and_restore(f: &Fixture) -> Fixture {
    let url = postgres::database().await;
    let mut dump = Command::new("pg_dump");
    let mut dump = dump
        .arg(&f.url)
        .stdout(Stdio::piped())
        .spawn()
        .expect("pg_dump starts");
    let restored = Command::new("psql")
        .args(["-qX", "-v", "ON_ERROR_STOP=1", &url])
        .stdin(dump.stdout.take().expect("piped"))
        .output()
        .expect("psql starts");
    assert!(
        dump.wait().expect("ends").success() && restored.status.success(),
        "{restored:?}"
    );
    Fixture::connect(url, |builder| builder)
        .await
        .with_batch_undo()
}

#[tokio::test]
async fn old_records_without_table_definition_are_undone() {
    for trigger in ["", TRIGGER] {
        let f = Fixture::new(&format!("{ACCOUNT}{trigger}")).await;
        let before = f.dump("account").await;
        let branch = [INSERT, "DELETE FROM account WHERE id = 2", TAKE];
        f.branch(xid(1), &branch).await.expect("commits");
        let stored = sqlx::query_scalar("SELECT rollback_info FROM undo_log");
        let stored: Vec<u8> = stored.fetch_one(f.pool.plain()).await.expect("a record");
        let mut record = UndoRecord::decode(&stored).expect("the record decodes");
        for table in &mut record.tables {
            table.definition.take().expect("this version writes it");
        }
        let update = sqlx::query("UPDATE undo_log SET rollback_info = $1").bind(record.encode());
        update.execute(f.pool.plain()).await.expect("updated");
        f.roll_back(xid(1), 1).await.expect("undone");
        assert_eq!(f.dump("account").await, before);
    }
}
