//! Tests triggers for a role that cannot disable them. A trigger matters only if a statement or its
//! undo can fire it, and an allowed trigger fires again in the undo.

use super::{unprivileged, xid};
use crate::{Error, postgres::phase_two::PhaseTwoError};

const TABLES: &str = "
CREATE TABLE log (what text);
CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS
  'BEGIN INSERT INTO log VALUES (TG_OP); RETURN coalesce(NEW, OLD); END';
CREATE FUNCTION raise_b() RETURNS trigger LANGUAGE plpgsql AS
  'BEGIN NEW.b = NEW.b + 1; RETURN NEW; END';
CREATE TABLE item (id int PRIMARY KEY, a int, b int, code text UNIQUE,
  twice int GENERATED ALWAYS AS (a * 2) STORED);
INSERT INTO item VALUES (1, 1, 1, 'x'), (2, 2, 2, 'y');";

const INSERT: &str = "INSERT INTO item VALUES (3, 3, 3, 'z')";
const UPDATE: &str = "UPDATE item SET a = 5 WHERE id = 1";
const DELETE: &str = "DELETE FROM item WHERE id = 1";
const UPSERT: &str = "INSERT INTO item VALUES (1, 7, 7, 'x') ON CONFLICT (id) DO UPDATE SET a = 7";

/// Runs each case in its own branch and undoes it. An accepted case must leave no trace.
async fn run_all(trigger: &str, cases: &[(&str, bool)]) {
    let (f, admin, _) = unprivileged(TABLES, |builder| builder).await;
    admin
        .execute(&format!(
            "CREATE TRIGGER seen {trigger} EXECUTE FUNCTION note()"
        ))
        .await;
    let before = f.dump("item").await;
    for (number, (sql, runs)) in (1..).zip(cases) {
        f.registrar.release();
        let statements: Vec<&str> = sql.split("; ").collect();
        match f.branch(xid(number), &statements).await {
            Ok(()) => {
                assert!(runs, "{trigger}: {sql} ran");
                f.roll_back(xid(number), 1).await.expect(sql);
            }
            Err(error) => {
                assert!(!runs, "{trigger}: {sql}: {error}");
                let own = Error::from_sqlx(&error).expect("a refusal").to_string();
                let words = ["trigger seen", "allow_trigger_function"];
                assert!(words.iter().all(|word| own.contains(word)), "{own}");
            }
        }
        assert_eq!(f.dump("item").await, before, "{trigger}: {sql}");
        assert!(f.dump("log").await.is_empty(), "{trigger}: {sql}");
    }
}

#[tokio::test]
async fn statement_is_refused_only_if_it_or_its_undo_fires_the_trigger() {
    let every = "INSERT OR UPDATE OR DELETE";
    let no = [
        (INSERT, false),
        (UPDATE, false),
        (DELETE, false),
        (UPSERT, false),
    ];
    run_all(&format!("AFTER {every} ON item FOR EACH ROW"), &no).await;
    let update = [
        (INSERT, true),
        (DELETE, true),
        (UPDATE, false),
        (UPSERT, false),
    ];
    run_all("BEFORE UPDATE ON item FOR EACH ROW", &update).await;
    run_all("AFTER UPDATE ON item FOR EACH STATEMENT", &update).await;
    // An INSERT is undone by a DELETE, and vice versa.
    let rows = [
        (INSERT, false),
        (DELETE, false),
        (UPDATE, true),
        (UPSERT, false),
        // The undo deletes the row, and inserts it again under its old key.
        ("UPDATE item SET id = 9 WHERE id = 1", false),
        ("UPDATE item SET code = 'n' WHERE id = 1", true),
        ("UPDATE item SET code = upper(code)", true),
    ];
    run_all("AFTER DELETE ON item FOR EACH ROW", &rows).await;
    run_all("BEFORE INSERT ON item FOR EACH ROW", &rows).await;
    run_all(
        "BEFORE TRUNCATE ON item",
        &[(INSERT, true), (UPDATE, true), (DELETE, true)],
    )
    .await;
}

#[tokio::test]
async fn update_of_columns_that_trigger_does_not_watch_is_accepted() {
    let b = "UPDATE item SET b = 9 WHERE id = 1";
    let cases = [(UPDATE, true), (UPSERT, true), (b, false), (INSERT, true)];
    run_all("AFTER UPDATE OF b ON item FOR EACH ROW", &cases).await;
    let when = "AFTER UPDATE ON item FOR EACH ROW WHEN (OLD.b IS DISTINCT FROM NEW.b)";
    run_all(when, &cases).await;
    // The inputs of a generated column are not traced, so any UPDATE may fire the trigger.
    let computed = [(UPDATE, false), (b, false)];
    run_all("AFTER UPDATE OF twice ON item FOR EACH ROW", &computed).await;
    let when = "AFTER UPDATE ON item FOR EACH ROW WHEN (OLD.* IS DISTINCT FROM NEW.*)";
    run_all(when, &computed).await;
}

/// Each statement in these branches would be accepted by itself; only the undo of their combined
/// change fires the trigger.
#[tokio::test]
async fn branch_is_refused_if_undo_of_its_net_change_fires_a_trigger() {
    let again = "DELETE FROM item WHERE id = 1; INSERT INTO item VALUES (1, 8, 8, 'x')";
    let other = "DELETE FROM item WHERE id = 1; INSERT INTO item VALUES (3, 8, 8, 'x')";
    run_all(
        "AFTER UPDATE ON item FOR EACH ROW",
        &[(again, false), (other, true)],
    )
    .await;
    let exchange = "UPDATE item SET code = 'n' WHERE id = 1; \
                    UPDATE item SET code = 'x' WHERE id = 2; \
                    UPDATE item SET code = 'y' WHERE id = 1";
    run_all("AFTER DELETE ON item FOR EACH ROW", &[(exchange, false)]).await;

    // An allowed trigger changes a column that another trigger watches.
    let (f, admin, _) =
        unprivileged(TABLES, |builder| builder.allow_trigger("item", "raise")).await;
    admin
        .execute(
            "CREATE TRIGGER raise BEFORE UPDATE ON item FOR EACH ROW EXECUTE FUNCTION raise_b();
         CREATE TRIGGER seen AFTER UPDATE OF b ON item FOR EACH ROW EXECUTE FUNCTION note()",
        )
        .await;
    let error = f.branch(xid(1), &[UPDATE]).await.expect_err("refused");
    assert!(error.to_string().contains("trigger seen"), "{error}");
    assert!(f.dump("log").await.is_empty());
    assert!(f.registrar.events().is_empty(), "nothing was registered");
}

const STAMPED: &str = "
CREATE FUNCTION set_updated_at() RETURNS trigger LANGUAGE plpgsql AS
  'BEGIN NEW.updated_at = now(); NEW.version = OLD.version + 1; RETURN NEW; END';
CREATE FUNCTION charge() RETURNS trigger LANGUAGE plpgsql AS
  'BEGIN NEW.balance = NEW.balance - 1; RETURN NEW; END';
CREATE TABLE one (id int PRIMARY KEY, v text, version int DEFAULT 1, updated_at timestamptz DEFAULT '2020-01-01');
CREATE TABLE two (LIKE one INCLUDING ALL, balance int DEFAULT 10);
CREATE TRIGGER t BEFORE UPDATE ON one FOR EACH ROW EXECUTE FUNCTION set_updated_at();
CREATE TRIGGER t BEFORE UPDATE ON two FOR EACH ROW EXECUTE FUNCTION set_updated_at();
CREATE TRIGGER charge BEFORE UPDATE ON two FOR EACH ROW EXECUTE FUNCTION charge();
INSERT INTO one VALUES (1, 'a'); INSERT INTO two VALUES (1, 'a');";

#[tokio::test]
async fn allow_trigger_function_allows_only_the_named_function() {
    for name in ["set_updated_at", "public.set_updated_at"] {
        let (f, admin, _) = unprivileged(STAMPED, |builder| {
            builder.allow_trigger_function(name).allow_function("x")
        })
        .await;
        admin.execute("ALTER TABLE one ADD other int").await;
        f.branch(xid(1), &["UPDATE one SET v = 'b'"])
            .await
            .expect("allowed");
        // A later write to other columns updates the timestamp and version too.
        admin.execute("UPDATE one SET other = 5").await;
        f.roll_back(xid(1), 1).await.expect("undone");
        let rows = "(SELECT id, v, other, version, updated_at > '2021-01-01' FROM one)";
        assert_eq!(f.dump(rows).await, ["(1,a,5,4,t)"]);
        let error = f.branch(xid(2), &["UPDATE two SET v = 'b'"]).await;
        let error = error.expect_err("charge is another function").to_string();
        assert!(error.contains("trigger charge"), "{error}");
    }
    let (f, ..) = unprivileged(STAMPED, |builder| {
        builder.allow_trigger_function("other.set_updated_at")
    })
    .await;
    let error = f.branch(xid(1), &["UPDATE one SET v = 'b'"]).await;
    error.expect_err("a function of another schema");
}

/// A value that a trigger derives from the row is not treated as a timestamp or version column.
#[tokio::test]
async fn allowed_trigger_that_derives_values_from_row_makes_undo_stuck() {
    let (f, ..) = unprivileged(STAMPED, |builder| {
        builder
            .allow_trigger_function("set_updated_at")
            .allow_trigger_function("charge")
    })
    .await;
    f.branch(xid(1), &["UPDATE two SET v = 'b'"])
        .await
        .expect("allowed");
    let undone = f.roll_back(xid(1), 1).await;
    assert!(
        matches!(undone, Err(PhaseTwoError::Stuck { .. })),
        "{undone:?}"
    );
    assert_eq!(f.dump("(SELECT v, balance FROM two)").await, ["(b,9)"]);
}
