//! Tests the undo that runs with triggers disabled, and the checks that replace the database's.

use super::{
    Fixture, UndoPolicy,
    suite::{run, stuck},
    unprivileged, xid,
};

const SHOP: &str = "
CREATE EXTENSION moddatetime;
CREATE TABLE customer (id int PRIMARY KEY);
CREATE TABLE orders (id int PRIMARY KEY, customer int REFERENCES customer, state text,
  place int UNIQUE DEFERRABLE, paid_at timestamptz, created_at timestamptz, updated_at timestamptz);
CREATE TABLE line (id int PRIMARY KEY, orders bigint REFERENCES orders ON DELETE CASCADE ON UPDATE CASCADE);
CREATE TABLE ledger (id int PRIMARY KEY);
INSERT INTO customer VALUES (1), (2);
INSERT INTO orders VALUES (1, 1, 'paid', 1, '2024-01-01', '2023-01-01', '2024-01-01');
INSERT INTO line VALUES (1, 1);
CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
  IF TG_OP = 'INSERT' THEN NEW.created_at := now();
  ELSIF TG_OP = 'DELETE' THEN RETURN OLD;
  ELSIF NEW.state = 'paid' AND OLD.state <> 'paid' THEN NEW.paid_at := now(); END IF;
  RETURN NEW; END $$;
CREATE TRIGGER stamp BEFORE INSERT OR UPDATE OR DELETE ON orders FOR EACH ROW EXECUTE FUNCTION stamp();
CREATE TRIGGER touch BEFORE UPDATE ON orders FOR EACH ROW EXECUTE FUNCTION moddatetime(updated_at);
CREATE FUNCTION forbid() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'append only'; END $$;
CREATE TRIGGER forbid BEFORE UPDATE OR DELETE ON ledger FOR EACH ROW EXECUTE FUNCTION forbid();";

const TABLES: &[&str] = &["orders", "line", "ledger"];

const STATEMENTS: [&str; 4] = [
    "UPDATE orders SET state = 'refunded'",
    "DELETE FROM orders",
    "INSERT INTO ledger VALUES (1)",
    "UPDATE orders SET id = 2",
];

/// Serializes GRANTs on parameters. All test databases share `pg_parameter_acl`, and concurrent
/// changes to it fail.
const LOCK_GRANTS: &str = "LOCK pg_parameter_acl IN EXCLUSIVE MODE";

async fn undo_each(f: &Fixture) {
    let before = f.dumps(TABLES).await;
    for (number, sql) in (1..).zip(STATEMENTS) {
        f.branch(xid(number), &[sql]).await.expect(sql);
        f.roll_back(xid(number), 1).await.expect(sql);
        assert_eq!(f.dumps(TABLES).await, before, "{sql}");
        f.registrar.release();
    }
}

#[tokio::test]
async fn undo_does_not_fire_triggers_whether_allowed_or_not() {
    undo_each(&Fixture::new(SHOP).await.with_batch_undo()).await;
    let allowed = Fixture::with(SHOP, |builder| {
        let builder = builder.allow_trigger_function("stamp");
        builder
            .allow_trigger("orders", "touch")
            .allow_trigger("ledger", "forbid")
    });
    undo_each(&allowed.await).await;
}

#[tokio::test]
async fn branch_is_refused_with_grant_advice_if_role_cannot_disable_triggers() {
    let (f, admin, role) = unprivileged(SHOP, |builder| builder).await;
    let grant = format!("GRANT SET ON PARAMETER session_replication_role TO {role}");
    for sql in STATEMENTS {
        let error = f.branch(xid(1), &[sql]).await.expect_err(sql).to_string();
        assert!(error.contains(&grant), "{sql}: {error}");
    }
    admin
        .execute("DROP TRIGGER stamp ON orders; DROP TRIGGER touch ON orders")
        .await;
    let fresh = async || Fixture::connect(f.url.clone(), |builder| builder).await;
    let error = fresh().await.branch(xid(1), &[STATEMENTS[3]]).await;
    let error = error.expect_err("ON UPDATE CASCADE").to_string();
    assert!(
        error.contains("ON UPDATE") && error.contains(&grant),
        "{error}"
    );
    assert!(f.registrar.events().is_empty());
    admin.execute(&format!("{LOCK_GRANTS}; {grant}")).await;
    undo_each(&fresh().await).await;
}

#[tokio::test]
async fn branch_is_refused_if_undo_cannot_disable_triggers_safely() {
    for (change, words) in [
        (
            "ALTER TABLE orders ENABLE ALWAYS TRIGGER touch",
            "ENABLE TRIGGER touch",
        ),
        (
            "REVOKE ALL ON customer FROM ROLE",
            "lock all rows of customer",
        ),
        (
            "ALTER TABLE line ENABLE ROW LEVEL SECURITY",
            "lock all rows of line",
        ),
        (
            "ALTER TABLE orders ADD EXCLUDE (state WITH =) DEFERRABLE",
            "exclusion",
        ),
    ] {
        let (f, admin, role) = unprivileged(SHOP, |builder| builder).await;
        let grant = format!("GRANT SET ON PARAMETER session_replication_role TO {role}");
        let change = change.replace("ROLE", &role);
        admin
            .execute(&format!("{LOCK_GRANTS}; {grant}; {change}"))
            .await;
        let error = f.branch(xid(1), &[STATEMENTS[0]]).await;
        let error = error.expect_err(&change).to_string();
        assert!(error.contains(words), "{error}");
    }
}

/// Each case is a branch's statement, a write outside any global transaction that conflicts with
/// its undo, and the violated constraint.
const CONFLICTS: [(&str, &str, &str); 5] = [
    (
        "INSERT INTO orders (id) VALUES (2)",
        "INSERT INTO line VALUES (2, 2)",
        "line_orders_fkey",
    ),
    (
        "DELETE FROM orders",
        "DELETE FROM customer",
        "orders_customer_fkey",
    ),
    (
        "UPDATE orders SET customer = 2",
        "DELETE FROM customer WHERE id = 1",
        "orders_customer_fkey",
    ),
    (
        "UPDATE orders SET id = 2",
        "INSERT INTO line VALUES (2, 2)",
        "line_orders_fkey",
    ),
    (
        "UPDATE orders SET place = 2",
        "INSERT INTO orders (id, place) VALUES (3, 1)",
        "orders_place_key",
    ),
];

#[tokio::test]
async fn undo_that_violates_a_constraint_is_stuck_even_when_forced() {
    for (branch, plain, constraint) in CONFLICTS {
        let f = Fixture::new(SHOP).await;
        f.branch(xid(1), &[branch]).await.expect(branch);
        f.execute(plain).await;
        let found = f.dumps(TABLES).await;
        for policy in [UndoPolicy::Check, UndoPolicy::Forced] {
            let (reason, ..) = stuck(f.roll_back_by(xid(1), 1, policy).await);
            assert!(reason.contains(constraint), "{reason}");
        }
        assert_eq!(f.dumps(TABLES).await, found);
    }
}

/// The conflicting write, outside any global transaction, is uncommitted when the undo starts, so
/// no query of the undo can see it.
#[tokio::test]
async fn undo_waits_for_uncommitted_conflicting_write_and_becomes_stuck() {
    let waiting = "SELECT count(*) FROM pg_stat_activity \
                   WHERE datname = current_database() AND wait_event_type = 'Lock'";
    for (branch, plain, constraint) in CONFLICTS {
        let f = Fixture::new(SHOP).await;
        f.branch(xid(1), &[branch]).await.expect(branch);
        let mut writer = f.pool.begin_plain().await.expect("begins");
        run(&mut writer, plain).await.expect(plain);
        let commit = async {
            while f.number(waiting).await == 0 {
                tokio::task::yield_now().await;
            }
            writer.commit().await.expect("commits");
        };
        let (undone, ()) = tokio::join!(f.roll_back(xid(1), 1), commit);
        // On a slow machine the undo's lock timeout expires, and an agent would then retry.
        let undone = match undone {
            Err(super::PhaseTwoError::Failed { .. }) => f.roll_back(xid(1), 1).await,
            undone => undone,
        };
        assert!(stuck(undone).0.contains(constraint), "{branch}");
    }
}

#[tokio::test]
async fn undo_keeps_timestamp_set_by_later_plain_write() {
    let f = Fixture::new(SHOP).await;
    f.branch(xid(1), &[STATEMENTS[0]]).await.expect("commits");
    f.execute("UPDATE orders SET customer = 2").await;
    let stamp = f.dump("(SELECT updated_at FROM orders)").await;
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(
        f.dump("(SELECT state, customer FROM orders)").await,
        ["(paid,2)"]
    );
    assert_eq!(f.dump("(SELECT updated_at FROM orders)").await, stamp);
}

/// Without the capture, an allowed trigger may rely on firing again to reverse what it wrote.
#[tokio::test]
async fn an_allowed_trigger_that_writes_is_undone_with_and_without_the_capture() {
    let setup = "CREATE TABLE total (id int PRIMARY KEY, n int); INSERT INTO total VALUES (1, 0);
        CREATE TABLE item (id int PRIMARY KEY);
        CREATE FUNCTION recount() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
          UPDATE total SET n = n + CASE TG_OP WHEN 'INSERT' THEN 1 ELSE -1 END; RETURN NULL; END $$;
        CREATE TRIGGER count AFTER INSERT OR DELETE ON item FOR EACH ROW EXECUTE FUNCTION recount()";
    for (capture, locks) in [(false, 1), (true, 2)] {
        let f = Fixture::with(setup, |builder| builder.allow_trigger("item", "count")).await;
        if capture {
            crate::schema::capture(&f.url, &[])
                .await
                .expect("installed");
        }
        f.branch(xid(1), &["INSERT INTO item VALUES (1)"])
            .await
            .expect("commits");
        assert_eq!(
            f.registrar.last().expect("registered").row_locks.len(),
            locks
        );
        f.roll_back(xid(1), 1).await.expect("undone");
        assert_eq!(f.dump("total").await, ["(1,0)"]);
    }
}
