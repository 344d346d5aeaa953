//! Measures what the capture triggers and cascading deletes cost on PostgreSQL. Each result
//! compares two variants that are measured alternately.

use std::{
    sync::atomic::{AtomicI64, Ordering::Relaxed},
    time::Duration,
};

use accede_rm_agent::{AtPool, schema};
use accede_tm_client::Options;
use sqlx::{AssertSqlSafe, raw_sql};

use super::{
    Bench,
    figures::Figures,
    hot::{HotRowClient, Mode},
    server::ROWS,
};
use crate::{
    clock, repeat,
    report::{Sample, median, progress},
};

/// How many locks another database session holds during the `capture_locks` measurement.
const LOCKS: u32 = 500;

/// A single-row UPDATE, and the conditions under which it runs.
#[derive(Clone, Copy)]
struct Variant {
    sql: &'static str,
    in_branch: bool,
    other_locks: u32,
}

const fn variant(sql: &'static str, in_branch: bool, other_locks: u32) -> Variant {
    Variant {
        sql,
        in_branch,
        other_locks,
    }
}

const UPDATE_UNCAPTURED: &str = "UPDATE bare SET count = count + 1 WHERE product = $1";
const UPDATE_CAPTURED: &str = "UPDATE noted SET count = count + 1 WHERE product = $1";
/// Only the capture triggers can record a write to a view, so this statement forces a branch to use
/// them.
const UPDATE_VIEW: &str = "UPDATE viewed SET count = count + 1 WHERE product = $1";

/// Each result's name, its baseline, and the variant that is compared with the baseline.
const PAIRS: [(&str, Variant, Variant); 3] = [
    (
        "capture_plain",
        variant(UPDATE_UNCAPTURED, false, 0),
        variant(UPDATE_CAPTURED, false, 0),
    ),
    (
        "capture_branch",
        variant(UPDATE_CAPTURED, true, 0),
        variant(UPDATE_VIEW, true, 0),
    ),
    (
        "capture_locks",
        variant(UPDATE_VIEW, true, 0),
        variant(UPDATE_VIEW, true, LOCKS),
    ),
];

/// Each result's name, and the number of rows that its DELETE removes.
const CASCADES: [(&str, u32); 2] = [("cascade_1000", 1_000), ("cascade_10000", 10_000)];

impl Bench<'_> {
    pub(super) async fn capture(&mut self) -> anyhow::Result<Vec<Figures>> {
        let url = self.database.url();
        let connect = || {
            Box::pin(HotRowClient::open(
                &self.database,
                &self.coordinator,
                Mode::Exclusive,
            ))
        };
        let client = connect().await?;
        let copy = |name: &str| {
            format!(
                "CREATE TABLE {name} (LIKE stock INCLUDING ALL); INSERT INTO {name} TABLE stock;"
            )
        };
        execute(
            &client.pool,
            copy("noted") + "CREATE VIEW viewed AS TABLE noted",
        )
        .await?;
        schema::capture(&url, &[]).await?;
        let cascade_tables = "CREATE TABLE parent (id int PRIMARY KEY);
            CREATE TABLE child (id int PRIMARY KEY, parent int REFERENCES parent ON DELETE CASCADE);
            CREATE INDEX ON child (parent)";
        execute(&client.pool, copy("bare") + cascade_tables).await?;
        // Reconnect, because the first pool inspected the database before the capture was
        // installed.
        client.close().await;
        let client = connect().await?;
        let (mut rows, time) = (Vec::new(), self.options.time());
        for (name, baseline, other) in PAIRS {
            for &tasks in &self.options.concurrency {
                let measure = async |is_other| {
                    let variant = if is_other { other } else { baseline };
                    Box::pin(variant.per_second(&client, tasks, time)).await
                };
                rows.push(self.alternate((name, tasks), measure).await?);
            }
        }
        for (name, count) in CASCADES {
            let measure = async |in_branch| Box::pin(cascade(&client, count, in_branch)).await;
            rows.push(self.alternate((name, 1), measure).await?);
        }
        client.close().await;
        schema::remove_capture(&url).await?;
        Ok(rows)
    }

    /// Alternates between the baseline, `measure(false)`, and the variant, `measure(true)`.
    async fn alternate(
        &mut self,
        (name, tasks): (&'static str, u32),
        measure: impl AsyncFn(bool) -> anyhow::Result<f64>,
    ) -> anyhow::Result<Figures> {
        let (mut baselines, mut others) = (Vec::new(), Vec::new());
        for round in 1..=self.options.rounds {
            let noisy = self.gate.wait().await?;
            let (baseline, other) = (measure(false).await?, measure(true).await?);
            progress(format!(
                "at, {name}, concurrency {tasks}, round {round}: {other:.0}/s against {baseline:.0}/s"
            ));
            baselines.push(Sample {
                value: baseline,
                noisy,
            });
            others.push(Sample {
                value: other,
                noisy,
            });
        }
        Ok(Figures::compared(
            name,
            tasks,
            median(baselines),
            median(others),
        ))
    }
}

impl Variant {
    async fn per_second(
        self,
        client: &HotRowClient,
        tasks: u32,
        time: Duration,
    ) -> anyhow::Result<f64> {
        static NEXT: AtomicI64 = AtomicI64::new(0);
        execute(&client.pool, "VACUUM bare, noted".to_owned()).await?;
        let mut holder = client.pool.plain().begin().await?;
        let lock = "SELECT pg_advisory_xact_lock(n) FROM generate_series(1, $1) n";
        let lock = sqlx::query(lock).bind(i64::from(self.other_locks));
        lock.execute(&mut *holder).await?;
        let both = (client.pool.clone(), client.transactions.clone());
        let write = move || {
            let (pool, transactions) = both.clone();
            async move {
                let update = sqlx::query(self.sql).bind(1 + NEXT.fetch_add(1, Relaxed) % ROWS);
                if !self.in_branch {
                    return Ok(update.execute(pool.plain()).await.map(drop)?);
                }
                let transaction = transactions.begin(Options::new("bench")).await?;
                transaction.scope(update.execute(&pool)).await?;
                transaction.commit().await?;
                Ok(())
            }
        };
        let rate = repeat::per_second(tasks, time, write).await;
        holder.rollback().await?;
        rate
    }
}

/// Returns the rows per second of a cascading DELETE that removes `count` rows in total.
async fn cascade(client: &HotRowClient, count: u32, in_branch: bool) -> anyhow::Result<f64> {
    let fill = format!(
        "INSERT INTO parent VALUES (1); INSERT INTO child SELECT generate_series(2, {count}), 1"
    );
    execute(&client.pool, fill).await?;
    execute(&client.pool, "VACUUM ANALYZE parent, child".to_owned()).await?;
    let (delete, start) = (sqlx::query("DELETE FROM parent"), clock::now());
    if in_branch {
        let transaction = client.transactions.begin(Options::new("bench")).await?;
        transaction.scope(delete.execute(&client.pool)).await?;
        transaction.commit().await?;
    } else {
        delete.execute(client.pool.plain()).await?;
    }
    Ok(f64::from(count) / (clock::now() - start).as_secs_f64())
}

async fn execute(pool: &AtPool, sql: String) -> anyhow::Result<()> {
    raw_sql(AssertSqlSafe(sql)).execute(pool.plain()).await?;
    Ok(())
}
