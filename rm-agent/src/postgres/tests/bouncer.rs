//! Tests against a real PgBouncer with few sessions for many connections, so that each local
//! transaction gets a session that others have used.

use std::process::Command;

use accede_test_servers::postgres::Bouncer;
use sqlx::{Connection as _, PgConnection};

use super::{
    AtPool, AtPoolBuilder, BranchKey, Fixture, UndoPolicy, inside, phase_two,
    roll_back_as_agents_do, xid,
};
use crate::engine::phase_two::ledger;
use crate::{
    Error,
    engine::tests::{tcc, xa::ends},
};

const ACCOUNTS: &str = "
CREATE TYPE kind AS ENUM ('own', 'foreign');
CREATE TABLE accounts (id int PRIMARY KEY, balance bigint NOT NULL, kind kind DEFAULT 'own');
INSERT INTO accounts SELECT i, 100 FROM generate_series(1, 12) i;";

async fn pool_behind(
    bouncer: &Bouncer,
    f: &Fixture,
    configure: impl FnOnce(AtPoolBuilder) -> AtPoolBuilder,
) -> Result<AtPool, Error> {
    let builder = AtPool::builder(&bouncer.url).resource("test-db");
    configure(builder).connect(f.registrar.clone()).await
}

/// One global transaction of one branch, which changes this account by `amount`.
async fn change(pool: &AtPool, id: i32, amount: i64, round: u64) -> Result<(), sqlx::Error> {
    const CHANGE: &str = "UPDATE accounts SET balance = balance + $1 WHERE id = $2";
    if round.is_multiple_of(3) {
        let change = sqlx::query(CHANGE).bind(amount).bind(id);
        return change.execute(pool).await.map(drop);
    }
    pool.run(|tx| {
        Box::pin(async move {
            let kind: String = sqlx::query_scalar("SELECT kind::text FROM accounts WHERE id = $1")
                .bind(id)
                .fetch_one(&mut *tx)
                .await?;
            assert_eq!(kind, "own");
            sqlx::query(CHANGE)
                .bind(amount)
                .bind(id)
                .execute(&mut *tx)
                .await?;
            Ok(())
        })
    })
    .await
}

/// Reads the account outside a global transaction, inside one, and with FOR UPDATE.
async fn read_account(
    pool: &AtPool,
    number: u64,
    id: i32,
    balance: i64,
) -> Result<(), sqlx::Error> {
    let read =
        || sqlx::query_scalar::<_, i64>("SELECT balance FROM accounts WHERE id = $1").bind(id);
    assert_eq!(read().fetch_one(pool).await?, balance);
    assert_eq!(inside(xid(number), read().fetch_one(pool)).await?, balance);
    let mut tx = pool.begin_in(xid(number)).await?;
    sqlx::query("SELECT id FROM accounts WHERE id = $1 FOR UPDATE")
        .bind(id)
        .execute(&mut tx)
        .await?;
    tx.commit().await
}

/// Runs one task's transactions on account `id`. No other task uses that account, so nothing may
/// fail.
async fn work(f: &Fixture, pool: &AtPool, id: i32) -> i64 {
    let mut balance = 100;
    for round in 1..=20 {
        let number = id as u64 * 1000 + round;
        read_account(pool, number, id, balance)
            .await
            .expect("reads the account");
        let amount = round as i64;
        inside(xid(number), change(pool, id, amount, round))
            .await
            .expect("commits");
        let branches = f.registrar.done_branches(xid(number));
        let key = BranchKey {
            xid: xid(number),
            branch: *branches.last().expect("the change registered a branch"),
        };
        if round.is_multiple_of(2) {
            balance += amount;
            ledger::delete_undo(pool, &[key], None)
                .await
                .expect("finished");
        } else if round.is_multiple_of(5) {
            phase_two::roll_back(pool, key, true, UndoPolicy::Check)
                .await
                .expect("undone individually");
        } else {
            roll_back_as_agents_do(pool, key, true)
                .await
                .expect("undone");
        }
        f.registrar.end(xid(number));
    }
    balance
}

/// Runs the workload on two agents with many connections, and checks the balances.
async fn run_two_agents(f: &Fixture, bouncer: &Bouncer, declared: bool) {
    let configure = |builder: AtPoolBuilder| {
        if declared {
            builder.behind_pooler()
        } else {
            builder
        }
    };
    let one = pool_behind(bouncer, f, configure).await.expect("starts");
    let other = pool_behind(bouncer, f, configure).await.expect("starts");
    let tasks = (1..=12).map(|id| work(f, if id % 2 == 0 { &one } else { &other }, id));
    let balances = futures_util::future::join_all(tasks).await;
    let expected: Vec<String> = balances
        .iter()
        .zip(1..)
        .map(|(balance, id)| format!("({id},{balance},own)"))
        .collect();
    let mut rows = f.dump("accounts").await;
    rows.sort_by_key(|row| {
        row[1..]
            .split(',')
            .next()
            .and_then(|id| id.parse::<i32>().ok())
    });
    assert_eq!(rows, expected);
    let left = f
        .dump("(SELECT xid FROM undo_log WHERE log_status = 0)")
        .await;
    assert!(left.is_empty(), "{left:?}");
}

#[tokio::test]
async fn branches_commit_and_roll_back_with_transaction_pooling() {
    let f = Fixture::new(ACCOUNTS).await;
    let bouncer = Bouncer::start(&f.url, "transaction", "default_pool_size = 3").await;
    run_two_agents(&f, &bouncer, true).await;
}

#[tokio::test]
async fn branches_commit_and_roll_back_with_session_pooling() {
    let f = Fixture::new(ACCOUNTS).await;
    let settings = "default_pool_size = 80\nignore_startup_parameters = extra_float_digits";
    let bouncer = Bouncer::start(&f.url, "session", settings).await;
    run_two_agents(&f, &bouncer, false).await;
    f.execute("TRUNCATE accounts, undo_log; INSERT INTO accounts SELECT i, 100 FROM generate_series(1, 12) i")
        .await;
    run_two_agents(&f, &bouncer, true).await;
}

fn assert_start_refused(started: Result<AtPool, Error>, advice: &str) {
    match started {
        Err(Error::Configuration(text)) => assert!(text.contains(advice), "{text}"),
        other => panic!("expected a configuration error, got {other:?}"),
    }
}

/// Whether PgBouncer supports the driver's prepared statements, as it does from version 1.21.
fn supports_prepared_statements() -> bool {
    let version = Command::new("sh")
        .args(["-c", r#"PATH="$PATH:/usr/sbin" pgbouncer --version"#])
        .output()
        .expect("a shell");
    let version = String::from_utf8_lossy(&version.stdout).into_owned();
    let minor = version.split('.').nth(1).and_then(|part| part.parse().ok());
    minor.is_some_and(|minor: u32| minor >= 21)
}

#[tokio::test]
async fn undeclared_pooler_works_or_is_reported_at_startup() {
    let f = Fixture::new(ACCOUNTS).await;
    let bouncer = Bouncer::start(&f.url, "transaction", "").await;
    assert_start_refused(
        pool_behind(&bouncer, &f, |builder| builder).await,
        "behind_pooler()",
    );
    crate::schema::check(&bouncer.url)
        .await
        .expect("the schema check works behind any pooler");
    let settings = "default_pool_size = 3\nignore_startup_parameters = extra_float_digits";
    let bouncer = Bouncer::start(&f.url, "transaction", settings).await;
    if supports_prepared_statements() {
        run_two_agents(&f, &bouncer, false).await;
    } else {
        assert_start_refused(
            pool_behind(&bouncer, &f, |builder| builder).await,
            "behind_pooler()",
        );
    }
}

#[tokio::test]
async fn unreachable_database_behind_pooler_is_a_database_error() {
    let f = Fixture::new("").await;
    let nowhere = "postgres://postgres@127.0.0.1:1/nowhere";
    let bouncer = Bouncer::start(nowhere, "transaction", "").await;
    let error = pool_behind(&bouncer, &f, AtPoolBuilder::behind_pooler).await;
    let error = error.expect_err("the database is unreachable");
    assert!(matches!(error, Error::Database { .. }), "{error}");
}

#[tokio::test]
async fn statement_pooling_is_refused_at_startup() {
    let f = Fixture::new(ACCOUNTS).await;
    let bouncer = Bouncer::start(&f.url, "statement", "").await;
    let started = pool_behind(&bouncer, &f, AtPoolBuilder::behind_pooler).await;
    assert_start_refused(started, "pool_mode = transaction");
}

#[tokio::test]
async fn phase_two_is_durable_and_leaks_no_settings_in_shared_session() {
    let f = Fixture::new(ACCOUNTS).await;
    f.execute(
        "CREATE TABLE seen (what text, durable text, patience text);
         CREATE FUNCTION see() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
           INSERT INTO seen VALUES (TG_OP, current_setting('synchronous_commit'),
                                    current_setting('lock_timeout'));
           RETURN NULL; END $$;
         CREATE TRIGGER see AFTER INSERT OR UPDATE OR DELETE ON undo_log
           FOR EACH ROW EXECUTE FUNCTION see();",
    )
    .await;
    let (_, database) = f.url.rsplit_once('/').expect("the URL has a database");
    f.execute(&format!(
        "ALTER DATABASE {database} SET synchronous_commit = off"
    ))
    .await;
    let bouncer = Bouncer::start(&f.url, "transaction", "default_pool_size = 1").await;
    let pool = pool_behind(&bouncer, &f, AtPoolBuilder::behind_pooler).await;
    let pool = pool.expect("starts");
    let key = |number| BranchKey {
        xid: xid(number),
        branch: 1,
    };
    for number in 1..=3 {
        f.registrar.release();
        let change = change(&pool, number as i32, 5, number);
        inside(xid(number), change).await.expect("commits");
    }
    ledger::delete_undo(&pool, &[key(3)], None)
        .await
        .expect("finished");
    phase_two::roll_back(&pool, key(2), true, UndoPolicy::Check)
        .await
        .expect("undone");
    let together = phase_two::roll_back_batch(&pool, &[key(1)]).await;
    assert_eq!(together, Ok(vec![key(1)]));
    let seen = f.dump("(SELECT DISTINCT what, durable FROM seen)").await;
    assert_eq!(seen, ["(DELETE,on)", "(INSERT,on)", "(UPDATE,on)"]);
    let lock_wait = f
        .dump("(SELECT DISTINCT patience FROM seen WHERE what = 'DELETE')")
        .await;
    assert_eq!(lock_wait, ["(2s)"]);
    // Another client of the same session must not see phase two's settings.
    let mut other = PgConnection::connect_with(&pool.plain().connect_options())
        .await
        .expect("connects");
    let found = sqlx::raw_sql(
        "SELECT current_setting('synchronous_commit') || current_setting('lock_timeout') \
         || current_setting('enable_seqscan')",
    );
    let found = found.fetch_one(&mut other).await.expect("reads");
    let found: String = sqlx::Row::get(&found, 0);
    assert_eq!(found, "off0on");
}

#[tokio::test]
async fn xa_and_tcc_work_with_transaction_pooling() {
    let f = Fixture::new(tcc::SETUP).await;
    f.execute(ACCOUNTS).await;
    ledger::claim_cluster(f.pool.phase_two(), *uuid::Uuid::new_v4().as_bytes())
        .await
        .expect("the cluster is claimed");
    let bouncer = Bouncer::start(&f.url, "transaction", "default_pool_size = 3").await;
    let pool = pool_behind(&bouncer, &f, AtPoolBuilder::behind_pooler).await;
    let pool = pool.expect("starts");
    tcc::one_of_each(&pool, &f.registrar).await;
    let xa = pool.xa();
    for keeps_open in [false, true] {
        *f.registrar.keeps_open.lock() = keeps_open;
        pool.keep_open(if keeps_open { 64 } else { 0 });
        for number in 1..=9 {
            let number = number + 100 * (2 + u64::from(keeps_open));
            let mut tx = xa.begin_in(xid(number)).await.expect("begins");
            sqlx::query("UPDATE accounts SET balance = balance + 1 WHERE id = $1")
                .bind(1)
                .execute(&mut tx)
                .await
                .expect("updates");
            tx.commit().await.expect("prepares, or is kept open");
            let key = BranchKey {
                xid: xid(number),
                branch: 1,
            };
            match (number.is_multiple_of(2), keeps_open) {
                (true, false) => ends(&pool).commit_prepared(key, &[]).await,
                (true, true) => ends(&pool).commit_open(key, &[]).await.map(drop),
                _ => {
                    ends(&pool)
                        .roll_back_prepared(key, &[], UndoPolicy::Check)
                        .await
                }
            }
            .expect("ends");
        }
    }
    let rows = f.dump("(SELECT balance FROM accounts WHERE id = 1)").await;
    assert_eq!(rows, ["(108)"]);
}

#[tokio::test]
async fn cascades_and_the_capture_work_behind_a_pooler() {
    let cards = "CREATE TABLE cards (id int PRIMARY KEY, account int REFERENCES accounts ON DELETE CASCADE);
        INSERT INTO cards VALUES (1, 1); CREATE UNIQUE INDEX ON cards (abs(id));
        CREATE FUNCTION fee() RETURNS trigger LANGUAGE plpgsql AS
          'BEGIN UPDATE accounts SET balance = balance - 1; RETURN NULL; END';
        CREATE TRIGGER fee AFTER UPDATE ON cards FOR EACH ROW EXECUTE FUNCTION fee()";
    let f = Fixture::new(&format!("{ACCOUNTS} {cards}")).await;
    let bouncer = Bouncer::start(&f.url, "transaction", "default_pool_size = 3").await;
    crate::schema::capture(&f.url, &[])
        .await
        .expect("installed");
    let pool = pool_behind(&bouncer, &f, AtPoolBuilder::behind_pooler).await;
    let pool = pool.expect("connects");
    let before = f.dumps(&["accounts", "cards"]).await;
    for (number, sql) in (1..).zip(["DELETE FROM accounts", "UPDATE cards SET id = 2"]) {
        let write = sqlx::query(sql).execute(&pool);
        inside(xid(number), write).await.expect(sql);
        let key = BranchKey {
            xid: xid(number),
            branch: 1,
        };
        roll_back_as_agents_do(&pool, key, true).await.expect(sql);
        assert_eq!(f.dumps(&["accounts", "cards"]).await, before);
        f.registrar.release();
    }
}
