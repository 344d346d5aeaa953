//! Tests the capture: what it records, what it refuses, and its installation.

use accede_test_servers::postgres;

use super::{
    Fixture, captured,
    suite::{
        cascades::generated::{BRANCHES, Case, Graph, TABLES, seeds},
        random::Random,
        run,
    },
    xid,
};
use crate::{limits::METADATA_RECHECK, schema};

const BANK: &str = r#"
CREATE EXTENSION citext;
CREATE TABLE account (id int PRIMARY KEY, euros numeric NOT NULL, email citext UNIQUE, cards int DEFAULT 0,
  gone int, changed_at timestamptz DEFAULT '2020-01-01', twice numeric GENERATED ALWAYS AS (euros * 2) STORED);
ALTER TABLE account DROP gone;
CREATE UNIQUE INDEX ON account (lower(email::text));
CREATE TABLE card (id int PRIMARY KEY, account int REFERENCES account ON DELETE CASCADE ON UPDATE CASCADE);
CREATE TABLE "Audit" (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, what jsonb);
CREATE TABLE closed (id int PRIMARY KEY, euros numeric);
CREATE TABLE event (id int, year int, PRIMARY KEY (id, year)) PARTITION BY LIST (year);
CREATE TABLE event_old PARTITION OF event FOR VALUES IN (2020);
CREATE TABLE event_new PARTITION OF event DEFAULT;
CREATE TABLE guest (id int PRIMARY KEY, event int, year int,
  FOREIGN KEY (event, year) REFERENCES event ON UPDATE CASCADE ON DELETE CASCADE);
CREATE TABLE log (line text);
CREATE VIEW rich AS SELECT * FROM account WHERE euros > 50;
CREATE VIEW opened AS SELECT id FROM account;
CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN NEW.changed_at = now(); RETURN NEW; END $$;
CREATE TRIGGER touch BEFORE UPDATE ON account FOR EACH ROW EXECUTE FUNCTION touch();
CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path = '' AS $$
  BEGIN INSERT INTO public."Audit" (what) VALUES (to_jsonb(OLD)); RETURN NULL; END $$;
CREATE TRIGGER audit AFTER UPDATE OR DELETE ON account FOR EACH ROW EXECUTE FUNCTION audit();
CREATE FUNCTION count_cards() RETURNS trigger LANGUAGE plpgsql AS $$
  BEGIN UPDATE account SET cards = cards + CASE TG_OP WHEN 'INSERT' THEN 1 ELSE -1 END
        WHERE id = coalesce(NEW.account, OLD.account); RETURN NULL; END $$;
CREATE CONSTRAINT TRIGGER count AFTER INSERT OR DELETE ON card DEFERRABLE INITIALLY DEFERRED
  FOR EACH ROW EXECUTE FUNCTION count_cards();
CREATE FUNCTION open_account() RETURNS trigger LANGUAGE plpgsql AS $$
  BEGIN INSERT INTO account (id, euros) VALUES (NEW.id, 0); RETURN NEW; END $$;
CREATE TRIGGER open INSTEAD OF INSERT ON opened FOR EACH ROW EXECUTE FUNCTION open_account();
CREATE FUNCTION pay(a int, b int) RETURNS int LANGUAGE plpgsql AS $$
  BEGIN
    UPDATE account SET euros = euros - 5 WHERE id = a;
    BEGIN DELETE FROM account; RAISE division_by_zero; EXCEPTION WHEN division_by_zero THEN NULL; END;
    UPDATE account SET euros = euros + 5 WHERE id = b; RETURN 5;
  END $$;
CREATE FUNCTION fee() RETURNS int STABLE LANGUAGE sql AS 'SELECT pay(1, 2)';
CREATE VIEW fees AS SELECT fee();
CREATE PROCEDURE close(n int) LANGUAGE sql BEGIN ATOMIC DELETE FROM account WHERE id = n; END;
INSERT INTO account (id, euros, email) VALUES (1, 100, 'Ann@x'), (2, 1.50, NULL);
INSERT INTO card VALUES (10, 1), (11, 1);
INSERT INTO event VALUES (1, 2020); INSERT INTO guest VALUES (1, 1, 2020);"#;

const BANK_TABLES: &[&str] = &["account", "card", "\"Audit\"", "closed", "event", "guest"];

/// Statements that are refused without the capture, and undone with it.
const NEED_CAPTURE: &[&str] = &[
    "UPDATE account SET euros = 0, email = 'ANN@y' WHERE id = 1",
    "DELETE FROM account WHERE id = 1",
    "INSERT INTO card VALUES (12, 2)",
    "INSERT INTO account (id, euros) VALUES (1, 1), (3, 3) ON CONFLICT (id) DO UPDATE SET euros = 7",
    "UPDATE account SET id = 5 WHERE id = 1",
    "SELECT pay(1, 2), pay(2, 1)",
    "INSERT INTO closed VALUES (1, fee())",
    "SELECT * FROM fees",
    "CALL close(1)",
    "DO $$ BEGIN FOR i IN 1..300 LOOP INSERT INTO closed VALUES (i, i); END LOOP; END $$",
    "WITH gone AS (DELETE FROM account RETURNING id, euros) INSERT INTO closed TABLE gone",
    "MERGE INTO closed c USING account a ON a.id = c.id WHEN NOT MATCHED THEN INSERT VALUES (a.id, 0)",
    "UPDATE rich SET euros = 51",
    "INSERT INTO opened VALUES (9)",
    "INSERT INTO event_new VALUES (2, 2030)",
    "UPDATE ONLY closed SET euros = 1; INSERT INTO closed VALUES (1, 1); UPDATE event SET year = 2021",
    "INSERT INTO closed SELECT 2, 2 WHERE 1 BETWEEN SYMMETRIC 2 AND 0 ON CONFLICT DO NOTHING",
    // The parser records the first statement, and the capture the others.
    "INSERT INTO closed VALUES (1, 1); SAVEPOINT a; CALL close(2); ROLLBACK TO a; \
     UPDATE closed SET euros = 2; INSERT INTO card VALUES (12, 2); SET CONSTRAINTS ALL IMMEDIATE",
];

fn need_capture() -> impl Iterator<Item = &'static str> {
    NEED_CAPTURE
        .iter()
        .copied()
        .filter(|sql| postgres::has_statement(sql))
}

async fn branch(f: &Fixture, number: u64, sql: &str) -> Result<(), sqlx::Error> {
    let mut tx = f.pool.begin_in(xid(number)).await?;
    let text = sqlx::AssertSqlSafe(sql.to_owned());
    sqlx::raw_sql(text).execute(&mut tx).await?;
    tx.commit().await
}

#[tokio::test]
async fn capture_undoes_writes_not_visible_in_statement_text() {
    let f = captured(BANK, &[]).await;
    let before = f.dumps(BANK_TABLES).await;
    for (number, sql) in (1..).zip(need_capture()) {
        branch(&f, number, sql).await.expect(sql);
        assert_ne!(f.dumps(BANK_TABLES).await, before, "{sql}");
        f.roll_back(xid(number), 1).await.expect(sql);
        assert_eq!(f.dumps(BANK_TABLES).await, before, "{sql}");
        f.registrar.release();
    }
}

#[tokio::test]
async fn hidden_writes_without_capture_are_refused_with_install_advice() {
    let f = Fixture::new(BANK).await;
    let before = f.dumps(BANK_TABLES).await;
    for sql in need_capture() {
        let error = branch(&f, 1, sql).await.expect_err(sql).to_string();
        assert!(error.contains("accede schema capture"), "{sql}: {error}");
    }
    assert_eq!(f.dumps(BANK_TABLES).await, before);
    assert!(f.registrar.events().is_empty());
}

#[tokio::test]
async fn functions_that_write_nothing_run_without_capture() {
    let f = Fixture::new(
        "CREATE SEQUENCE s;
         CREATE FUNCTION new_id() RETURNS bigint LANGUAGE plpgsql AS 'BEGIN RETURN nextval(''s'') << 4; END';
         CREATE TABLE t (id bigint PRIMARY KEY DEFAULT new_id(), v int, w int);
         CREATE FUNCTION bump(n int) RETURNS int LANGUAGE sql AS 'UPDATE t SET v = v WHERE id = n; SELECT 1';
         CREATE FUNCTION maybe(n int) RETURNS int STABLE LANGUAGE sql AS 'SELECT bump(n)';
         ALTER TABLE t ALTER w SET DEFAULT bump(0); INSERT INTO t VALUES (1, 1, 1)",
    )
    .await;
    let statements = ["UPDATE t SET v = new_id()", "UPDATE t SET v = maybe(0) + 1"];
    f.branch(xid(1), &statements)
        .await
        .expect("nothing else was written");
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.dump("t").await, ["(1,1,1)"]);
    let error = f.branch(xid(2), &["UPDATE t SET w = DEFAULT"]).await;
    assert!(error.expect_err("a default").to_string().contains("bump"));
}

#[tokio::test]
async fn a_write_that_was_not_captured_fails_before_the_commit() {
    let f = captured(BANK, &[]).await;
    f.execute(
        "CREATE TABLE later (id int PRIMARY KEY); INSERT INTO closed VALUES (1, 1);
         ALTER TABLE guest DISABLE TRIGGER ALL; ALTER TABLE guest ENABLE TRIGGER ALL;
         CREATE TABLE shifted (id int PRIMARY KEY DEFERRABLE, v int);
         INSERT INTO shifted VALUES (1, 1), (2, 2);
         SELECT accede_capture.install('shifted');
         CREATE FUNCTION tell() RETURNS void LANGUAGE sql AS $$ SELECT pg_notify('a', 'b') $$;
         CREATE FUNCTION ring() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NOTIFY a; RETURN NULL; END';
         CREATE TRIGGER ring AFTER UPDATE ON closed EXECUTE FUNCTION ring()",
    )
    .await;
    let before = f.dumps(BANK_TABLES).await;
    for (body, words) in [
        ("INSERT INTO later VALUES (1)", "not installed"),
        ("DELETE FROM guest", "not installed"),
        ("INSERT INTO log VALUES ('a')", "--keep"),
        ("TRUNCATE closed", "truncated"),
        ("DROP TABLE closed", "dropped"),
        ("ALTER TABLE closed ADD x int", "altered"),
        ("DELETE FROM closed; RESET ALL", "RESET ALL"),
        (
            "INSERT INTO accede_outbox (topic, body) VALUES ('a', '')",
            "publish",
        ),
        ("UPDATE shifted SET id = id + 1", "DEFERRABLE"),
        ("PERFORM tell()", "pg_notify"),
        ("UPDATE closed SET euros = 2", "NOTIFY"),
    ] {
        let sql = format!("DO $$ BEGIN {body}; END $$");
        let error = branch(&f, 1, &sql).await.expect_err(body).to_string();
        assert!(error.contains(words), "{body}: {error}");
    }
    assert_eq!(f.dumps(BANK_TABLES).await, before);
    assert!(f.registrar.events().is_empty());
    let repaired = schema::capture(&f.url, &[]).await.expect("repeated");
    assert_eq!(repaired.added, ["guest", "later"]);
    let temporary = "DO $$ BEGIN CREATE TEMP TABLE x ON COMMIT DROP AS SELECT 1 AS id;
                     INSERT INTO later TABLE x; DELETE FROM guest; END $$";
    branch(&f, 2, temporary).await.expect("captured now");
    f.roll_back(xid(2), 1).await.expect("undone");
    assert_eq!(f.dumps(BANK_TABLES).await, before);
}

#[tokio::test]
async fn changes_to_tables_excluded_from_undo_survive_rollback() {
    let f = captured(BANK, &["Audit", "public.log"]).await;
    let before = f.dumps(&["account", "\"Audit\""]).await;
    let statements = [
        "INSERT INTO log VALUES ('tried')",
        "UPDATE account SET euros = 0 WHERE id = 2",
    ];
    f.branch(xid(1), &statements).await.expect("commits");
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.dump("account").await, before[0]);
    assert_eq!(f.dump("log").await, ["(tried)"]);
    assert_eq!(f.dump("\"Audit\"").await.len(), before[1].len() + 1);
    for (table, words) in [("card", "foreign key"), ("no'such\\", "no such table")] {
        let error = schema::capture(&f.url, &[table.to_owned()]).await;
        let error = error.expect_err(table).to_string();
        assert!(error.contains(words), "{error}");
    }
    let again = schema::capture(&f.url, &[]).await.expect("repeated");
    assert_eq!((again.added.len(), again.kept.len()), (0, 2));
}

#[tokio::test]
async fn capture_installs_as_migration_and_uninstalls_completely() {
    let objects = "SELECT (SELECT count(*) FROM pg_trigger) + (SELECT count(*) FROM pg_proc)
                   + (SELECT count(*) FROM pg_class) + (SELECT count(*) FROM pg_namespace)";
    let f = Fixture::new(BANK).await;
    let before = f.number(objects).await;
    let migration = schema::print_capture(&f.url, &["log".to_owned()]).expect("printed");
    f.execute(&migration).await;
    f.execute(&migration).await;
    let found = schema::capture(&f.url, &[]).await.expect("repeated");
    assert_eq!((found.added, found.kept), (vec![], vec!["log".to_owned()]));
    let tables = schema::tables(&f.url).await.expect("checked");
    let refused = tables
        .iter()
        .flat_map(|t| [&t.insert, &t.update, &t.delete]);
    assert_eq!(refused.flatten().next(), None);
    assert_eq!(
        schema::remove_capture(&f.url).await.expect("removed"),
        found.captured
    );
    assert_eq!(f.number(objects).await, before);
    assert!(
        schema::remove_capture(&f.url)
            .await
            .expect("again")
            .is_empty()
    );
}

#[tokio::test]
async fn installing_capture_does_not_stall_a_busy_table() {
    let f = Fixture::new(BANK).await;
    let mut open = f.pool.begin_plain().await.expect("begins");
    run(&mut open, "INSERT INTO closed VALUES (1, 1)")
        .await
        .expect("inserts");
    let others = async {
        let waiting =
            "SELECT count(*) FROM pg_locks WHERE relation = 'closed'::regclass AND NOT granted";
        while f.number(waiting).await == 0 {
            tokio::task::yield_now().await;
        }
        // This INSERT queues behind the installation, which must give up its attempt to let it
        // proceed.
        f.execute("INSERT INTO closed VALUES (2, 2)").await;
        open.commit().await.expect("commits");
    };
    let (installed, ()) = tokio::join!(schema::capture(&f.url, &[]), others);
    assert!(
        installed
            .expect("retried")
            .added
            .contains(&"closed".to_owned())
    );
}

/// A statement that the agent cannot analyze, which switches the capture on for the rest of the
/// branch.
const BY_CAPTURE: &[&str] = &["DO $$ BEGIN END $$"];

#[tokio::test]
async fn parser_and_capture_take_the_same_locks_on_computed_values() {
    let f = captured(&format!("{BANK} DROP TRIGGER audit ON account"), &[]).await;
    let mut locks = Vec::new();
    for (number, first) in (1..).zip([&[], BY_CAPTURE]) {
        let statements = [first, &["UPDATE account SET email = 'Bo@Y' WHERE id = 1"]].concat();
        f.branch(xid(number), &statements).await.expect("commits");
        locks.push(f.registrar.last().expect("registered").row_locks);
        f.roll_back(xid(number), 1).await.expect("undone");
        f.registrar.release();
    }
    assert_eq!(locks[0].len(), 5, "the row, and two values in two indexes");
    assert_eq!(locks[0], locks[1]);
}

#[tokio::test]
async fn random_cascades_give_same_rows_and_locks_with_and_without_capture() {
    let mut compared = 0;
    for seed in seeds() {
        let mut random = Random::new(seed);
        let graph = Graph::new(&mut random);
        let f = captured(&graph.schema, &[]).await;
        let other = captured(&graph.schema, &[]).await;
        for number in 1..=BRANCHES {
            let case = Case::new(number, &mut random);
            let by_parser = case.run(&f, &graph, &[]).await;
            let by_capture = case.run(&other, &graph, BY_CAPTURE).await;
            // Whether PostgreSQL's own checks reject a cascade can depend on the physical order
            // of the rows, which differs between the two databases.
            if by_parser.is_some() != by_capture.is_some() {
                break;
            }
            compared += u64::from(by_parser.is_some());
            case.compare(by_parser, by_capture);
            let rows = (f.dumps(&TABLES).await, other.dumps(&TABLES).await);
            assert_eq!(rows.0, rows.1, "{}{case:#?}", graph.schema);
        }
    }
    assert!(4 * compared > BRANCHES * (seeds().end - seeds().start));
}

#[tokio::test]
async fn writes_of_randomly_generated_triggers_are_undone() {
    for seed in seeds() {
        let mut random = Random::new(seed);
        let mut graph = Graph::new(&mut random);
        for (number, table) in TABLES.iter().enumerate() {
            let (other, id) = (random.pick(&TABLES), 1 + random.below(6));
            let (time, body) = match random.below(4) {
                0 => ("BEFORE INSERT OR UPDATE", "NEW.n := NEW.n + 100".to_owned()),
                1 => (
                    "AFTER INSERT OR DELETE",
                    format!("UPDATE {other} SET n = n + 1 WHERE id = {id}"),
                ),
                2 => (
                    "AFTER UPDATE OF a, code",
                    format!("UPDATE {table} SET n = n * 2 + 1"),
                ),
                _ => (
                    "AFTER INSERT",
                    format!("DELETE FROM {other} WHERE id = {id}"),
                ),
            };
            graph.schema += &format!(
                "CREATE FUNCTION f{number}() RETURNS trigger LANGUAGE plpgsql AS
                   'BEGIN {body}; RETURN NEW; END';
                 CREATE TRIGGER t {time} ON {table} FOR EACH ROW EXECUTE FUNCTION f{number}();"
            );
        }
        let f = captured(&graph.schema, &[]).await;
        for number in 1..=BRANCHES {
            Case::new(number, &mut random).run(&f, &graph, &[]).await;
        }
    }
}

/// The metadata of tables that foreign key actions change is cached longer than that of other
/// tables.
#[tokio::test]
async fn a_new_trigger_on_a_referencing_table_is_noticed() {
    let f = Fixture::new(BANK).await;
    let delete = ["DELETE FROM event WHERE false"];
    f.branch(xid(1), &delete).await.expect("no trigger yet");
    f.execute("CREATE TRIGGER late AFTER DELETE ON guest FOR EACH ROW EXECUTE FUNCTION audit()")
        .await;
    let refused = async {
        loop {
            if let Err(error) = f.branch(xid(1), &delete).await {
                break error.to_string();
            }
            tokio::time::sleep(METADATA_RECHECK / 50).await;
        }
    };
    let error = tokio::time::timeout(12 * METADATA_RECHECK, refused).await;
    assert!(error.expect("noticed").contains("trigger late"));
}
