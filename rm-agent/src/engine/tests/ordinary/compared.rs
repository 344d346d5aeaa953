//! Runs generated ordinary work on the agent's pool and on sqlx's own, and compares all answers.

use futures_util::{TryStreamExt as _, stream::BoxStream};
use sqlx::{AssertSqlSafe, Connection as _, Executor as _, SqlSafeStr as _};

use crate::{
    engine::{
        dialect::Step,
        tests::{Fixture, On, TestDatabase, random::Random, xid},
        transaction::statement::Statement,
    },
    local,
};

const TABLES: &str = "
CREATE TABLE stock (product INTEGER PRIMARY KEY, count INTEGER NOT NULL CHECK (count >= 0), code VARCHAR(20) UNIQUE);
CREATE TABLE line (id INTEGER PRIMARY KEY, product INTEGER,
  FOREIGN KEY (product) REFERENCES stock (product) ON DELETE CASCADE ON UPDATE CASCADE);
CREATE TABLE log (line INTEGER);
CREATE TABLE busy (id INTEGER PRIMARY KEY);
CREATE VIEW low AS SELECT * FROM stock WHERE count < 5;
INSERT INTO stock VALUES (1, 1, 'c1'), (2, 2, 'c2'), (3, 3, NULL), (4, 9, 'c4');";

const POSTGRES_OBJECTS: &str = "
CREATE TABLE job (id serial PRIMARY KEY, n integer);
CREATE FUNCTION wake() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_notify('jobs', ''); RETURN NEW; END $$;
CREATE TRIGGER wake AFTER INSERT ON job FOR EACH ROW EXECUTE FUNCTION wake();
CREATE FUNCTION take(p integer) RETURNS text LANGUAGE sql
  AS $$ UPDATE stock SET count = count - 1 WHERE product = p RETURNING code $$;
CREATE PROCEDURE note(n integer) LANGUAGE plpgsql AS $$ BEGIN INSERT INTO log VALUES (n); COMMIT; END $$;
CREATE MATERIALIZED VIEW total AS SELECT sum(count)::text AS sum FROM stock;
CREATE SCHEMA tenant;
CREATE TABLE tenant.stock (code varchar(20), count integer, product integer PRIMARY KEY);
INSERT INTO tenant.stock VALUES ('t1', 50, 1), ('t5', 50, 5);";

/// Each `#` becomes a small number. Only the first column of a result is compared, and it is text.
const EVERYWHERE: &[&str] = &[
    "INSERT INTO stock (product, count, code) VALUES (#, #, 'c#')",
    "INSERT INTO stock (product, count) VALUES (#, #), (#, #)",
    "INSERT INTO line VALUES (#, #)",
    "INSERT INTO log VALUES (#)",
    "INSERT INTO log SELECT count FROM stock",
    "UPDATE stock SET count = count - # WHERE product = #",
    "UPDATE stock SET count = count + 1",
    "UPDATE stock SET product = # WHERE product = #",
    "UPDATE stock SET code = 'c#' WHERE product = #",
    "UPDATE low SET count = # WHERE product = #",
    "DELETE FROM stock WHERE product = #",
    "DELETE FROM log WHERE line > #",
    "SELECT code FROM stock ORDER BY product",
    "SELECT nothing FROM stock",
    "UPDATE nowhere SET a = 1",
    "SELEC 1",
    "UPDATE stock SET count = # WHERE product = 1; INSERT INTO log VALUES (#)",
    "DELETE FROM log; INSERT INTO line VALUES (#, #)",
    "CREATE TABLE IF NOT EXISTS extra (id INTEGER PRIMARY KEY); INSERT INTO extra VALUES (#)",
    "SAVEPOINT a",
    "ROLLBACK TO SAVEPOINT a",
    "CREATE TABLE IF NOT EXISTS extra (id INTEGER PRIMARY KEY)",
    "INSERT INTO extra VALUES (#)",
    "DROP TABLE IF EXISTS extra",
];

const POSTGRES: &[&str] = &[
    "ALTER TABLE stock ADD COLUMN IF NOT EXISTS note integer",
    "ALTER TABLE stock DROP COLUMN IF EXISTS note",
    "CALL note(#)",
    "CREATE INDEX CONCURRENTLY IF NOT EXISTS by_line ON log (line)",
    "DELETE FROM stock WHERE product = # RETURNING code",
    "DO $$ BEGIN UPDATE stock SET count = # WHERE product = #; END $$",
    "INSERT INTO job (n) VALUES (#) RETURNING n::text",
    "INSERT INTO stock (product, count) VALUES (#, #) ON CONFLICT (product) DO UPDATE SET count = # RETURNING code",
    "LISTEN jobs",
    "LOCK TABLE stock",
    "MERGE INTO stock USING (SELECT # AS p) s ON product = p WHEN MATCHED THEN UPDATE SET count = #",
    "NOTIFY jobs",
    "REFRESH MATERIALIZED VIEW total",
    "RESET search_path",
    "SELECT code FROM low ORDER BY product FOR UPDATE",
    "SELECT code FROM stock WHERE product <= # ORDER BY product FOR UPDATE NOWAIT",
    "SELECT current_setting('app.tenant', true)",
    "SELECT pg_advisory_unlock(#)::text",
    "SELECT pg_notify('cache', 'x')::text",
    "SELECT pg_try_advisory_lock(#)::text",
    "SELECT set_config('app.tenant', '#', false)",
    "SELECT set_config('search_path', 'tenant, public', false)",
    "SELECT setval('job_id_seq', 1000 + nextval('job_id_seq')) IS NULL || ''",
    "SELECT sum FROM total",
    "SELECT take(#)",
    "SET LOCAL search_path = tenant, public",
    "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE",
    "SET app.tenant = '#'",
    "SET search_path = tenant, public",
    "SHOW lock_timeout",
    "SHOW transaction_isolation",
    "TRUNCATE line",
    "VACUUM log",
    "WITH gone AS (DELETE FROM line WHERE id > # RETURNING id) SELECT count(*)::text FROM gone",
];

const MYSQL: &[&str] = &[
    "CALL note(#)",
    "INSERT IGNORE INTO line VALUES (#, #)",
    "INSERT INTO stock (product, count) VALUES (#, #) ON DUPLICATE KEY UPDATE count = #",
    "REPLACE INTO line VALUES (#, #)",
    "SELECT CAST(@tenant AS CHAR)",
    "SELECT CAST(GET_LOCK(CONCAT(DATABASE(), #), 0) AS CHAR)",
    "SELECT code FROM stock WHERE product <= # ORDER BY product FOR UPDATE",
    "SET @tenant = #",
    "SET foreign_key_checks = # % 2",
    "TRUNCATE log",
    "UPDATE stock, line SET count = count + 1, line.product = line.product WHERE id = stock.product",
];

const SQLITE: &[&str] = &[
    "DELETE FROM stock WHERE product = # RETURNING code",
    "INSERT OR REPLACE INTO line VALUES (#, #)",
    "PRAGMA user_version = #",
    "PRAGMA foreign_keys = #; INSERT INTO log VALUES (#); SELECT last_insert_rowid()",
    "VACUUM",
];

/// How a round's statements are sent on one connection.
#[derive(Clone, Copy, Debug)]
enum Way {
    Autocommit,
    Transaction,
    /// BEGIN, and COMMIT or ROLLBACK, are statements too.
    Text,
}

/// The rows and counts of a statement, or the code of its error.
async fn answer<DB: TestDatabase>(steps: BoxStream<'_, sqlx::Result<Step<DB>>>) -> String {
    let steps: Vec<Step<DB>> = match steps.try_collect().await {
        Ok(steps) => steps,
        Err(error) => return code(&error),
    };
    let show = |step: &Step<DB>| match step {
        // SQLite repeats the count of the last write after every other statement.
        sqlx::Either::Left(_) if DB::ON == On::Sqlite => String::new(),
        sqlx::Either::Left(done) => format!("{} rows; ", DB::rows_affected(done)),
        sqlx::Either::Right(row) => format!("{:?}; ", DB::read_text(row, 0).expect("text")),
    };
    steps.iter().map(show).collect()
}

fn code(error: &sqlx::Error) -> String {
    let code = error.as_database_error().and_then(|error| error.code());
    code.map_or_else(|| error.to_string(), |code| format!("error {code}"))
}

fn statement<DB: TestDatabase>(sql: &str, is_prepared: bool) -> Statement<DB> {
    let text = AssertSqlSafe(sql.to_owned()).into_sql_str();
    // MySQL cannot prepare the statements that begin a transaction or use a savepoint.
    let is_control =
        sql.starts_with("START") || sql.starts_with("BEGIN") || sql.contains("SAVEPOINT");
    let is_mysql = DB::ON == On::MariaDb && accede_test_servers::mariadb::is_mysql();
    let needs_text = sql.contains("; INSERT") || is_control && is_mysql;
    let taken = if is_prepared && !needs_text {
        Statement::take(sqlx::query::<DB>(text))
    } else {
        Statement::take(sqlx::raw_sql(text))
    };
    taken.expect("it has no arguments")
}

fn generate<DB: TestDatabase>(random: &mut Random, way: Way) -> Vec<String> {
    let own = match DB::ON {
        On::Postgres => POSTGRES,
        On::MariaDb => MYSQL,
        On::Sqlite => SQLITE,
    };
    let mut script = Vec::new();
    for _ in 0..=random.below(5) {
        let list = if random.once_in(2) { own } else { EVERYWHERE };
        let mut sql = (*random.pick(list)).to_owned();
        while sql.contains('#') {
            sql = sql.replacen('#', &(1 + random.below(6)).to_string(), 1);
        }
        // On SQLite, a savepoint would begin a transaction that outlasts the round.
        if !(matches!(way, Way::Autocommit) && DB::ON == On::Sqlite && sql.contains("SAVEPOINT")) {
            script.push(sql);
        }
    }
    if matches!(way, Way::Text) {
        let begin = match DB::ON {
            On::MariaDb if random.once_in(2) => "START TRANSACTION WITH CONSISTENT SNAPSHOT",
            _ => "BEGIN /* tagged */",
        };
        script.insert(0, begin.to_owned());
        script.push((*random.pick(&["COMMIT", "ROLLBACK"])).to_owned());
    }
    script
}

/// Compares `rounds` of statements. `ACCEDE_TEST_SEED` replaces the seed.
pub(crate) async fn compare<DB: TestDatabase>(
    [ours, theirs]: &[Fixture<DB>; 2],
    seed: u64,
    rounds: usize,
) {
    let other_seed = std::env::var("ACCEDE_TEST_SEED").ok();
    let seed = other_seed.map_or(seed, |text| text.parse().expect("a number"));
    let mut random = Random::new(seed);
    let mut connection = local(ours.pool.acquire()).await.expect("connects");
    let mut plain = theirs.pool.plain().acquire().await.expect("connects");
    for round in 0..rounds {
        let way = *random.pick(&[Way::Autocommit, Way::Transaction, Way::Text]);
        let (script, is_prepared) = (generate::<DB>(&mut random, way), random.once_in(2));
        let statements = || script.iter().map(|sql| statement::<DB>(sql, is_prepared));
        let (mut found, mut expected) = (Vec::new(), Vec::new());
        if matches!(way, Way::Transaction) {
            let mut tx = local(connection.begin()).await.expect("begins");
            let mut plain_tx = plain.begin().await.expect("begins");
            for (one, other) in statements().zip(statements()) {
                found.push(local(answer::<DB>(tx.fetch_many(one))).await);
                expected.push(answer::<DB>(DB::fetch_many(&mut plain_tx, other)).await);
            }
            note_commit(local(tx.commit()).await, &mut found);
            note_commit(plain_tx.commit().await, &mut expected);
        } else {
            for (one, other) in statements().zip(statements()) {
                found.push(local(answer::<DB>(connection.fetch_many(one))).await);
                expected.push(answer::<DB>(DB::fetch_many(&mut plain, other)).await);
            }
        }
        let context = format!("seed {seed}, round {round}, {way:?}: {script:#?}");
        for (number, (found, expected)) in found.iter().zip(&expected).enumerate() {
            // The agent counts 2 for a row that REPLACE leaves as it is, and the server sometimes 1.
            if script
                .get(number)
                .is_some_and(|sql| sql.starts_with("REPLACE"))
                && !expected.starts_with("error")
            {
                assert!(found.ends_with("rows; "), "{context}\n{found}");
                continue;
            }
            assert_eq!(found, expected, "{context}");
        }
        for table in ["stock", "line", "log"] {
            let query = format!("SELECT * FROM {table} ORDER BY 1");
            assert_eq!(
                ours.rows(&query).await,
                theirs.rows(&query).await,
                "{context}"
            );
        }
    }
}

fn note_commit(result: sqlx::Result<()>, answers: &mut Vec<String>) {
    answers.push(result.map_or_else(|error| code(&error), |()| String::new()));
}

pub(crate) async fn pair<DB: TestDatabase>() -> [Fixture<DB>; 2] {
    let objects = match DB::ON {
        On::Postgres => POSTGRES_OBJECTS,
        On::MariaDb => "CREATE PROCEDURE note(n INTEGER) INSERT INTO log VALUES (n);",
        On::Sqlite => "",
    };
    let setup = format!("{TABLES} {objects}");
    [Fixture::new(&setup).await, Fixture::new(&setup).await]
}

pub(crate) async fn generated_ordinary_work_gets_the_answers_of_sqlx<DB: TestDatabase>() {
    let quiet = pair::<DB>().await;
    compare(&quiet, 1, 200).await;
    assert_eq!(quiet[0].registrar.take_events(), []);
    // Elsewhere, a few of the statements would wait for any undecided transaction.
    if DB::ON == On::MariaDb {
        let busy = pair::<DB>().await;
        let undecided = busy[0].branch(xid(1), &["INSERT INTO busy VALUES (1)"]);
        undecided.await.expect("commits");
        compare(&busy, 2, 100).await;
    }
}
