//! Demonstrates fencing with five kinds of lock. The first holder is suspended until its lease
//! expires, a second holder acquires the lock and writes, and the first holder's write is refused
//! when it resumes.

use std::{io::Write as _, process::Stdio, time::Duration};

use accede_rm_agent::{RmAgent, postgres::AtPool};
use accede_tm_client::{Options, TransactionClient};
use anyhow::{Context as _, Result, ensure};
use clap::{Parser, Subcommand};
use futures_util::future::try_join_all;
use locks_example::{Held, POLL, on_redis, on_zookeeper, redlock};
use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::Command,
};

const NAME: &str = "month-end";
const TERM: Duration = Duration::from_secs(3);

/// Shows that a lock holder cannot write after its lease has expired.
#[derive(Parser)]
struct Args {
    /// URL of a PostgreSQL database prepared with `accede schema create`. The example creates the
    /// table month_end in it.
    #[arg(long, env = "DATABASE_URL", hide_env_values = true)]
    database: String,
    /// Address of the coordinator.
    #[arg(
        long,
        env = "ACCEDE_COORDINATOR",
        default_value = "http://127.0.0.1:7700"
    )]
    coordinator: String,
    /// Run as the first holder, which is suspended.
    #[arg(long, hide = true)]
    sleeper: bool,
    #[command(subcommand)]
    place: Place,
}

/// Where the lock is stored.
#[derive(Subcommand)]
enum Place {
    /// Keep the lock in the coordinator.
    Coordinator,
    /// Keep the lock in the database.
    Sql,
    /// Keep the lock in a single Redis server, such as redis://127.0.0.1:6379.
    Redis { url: String },
    /// Keep the lock in several independent Redis servers.
    Redlock {
        #[arg(required = true)]
        urls: Vec<String>,
    },
    /// Keep the lock in ZooKeeper, such as 127.0.0.1:2181.
    Zookeeper { address: String },
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let args = Args::parse();
    let agent = RmAgent::builder("month-end").coordinator(&args.coordinator);
    let agent = agent.postgres("books", &args.database).start().await?;
    let books = agent.postgres_pool("books")?;
    if !args.sleeper {
        return run_scenario(&args, &books).await;
    }
    let sleep = async |token| {
        say(&format!(
            "the first holder has the lock, with token {token}"
        ))?;
        tokio::task::spawn_blocking(|| std::io::stdin().read_line(&mut String::new())).await??;
        Ok(())
    };
    match close_month(&args, &books, "first", sleep).await {
        Ok(()) => say("the first holder's write succeeded"),
        Err(error) => {
            let own = error
                .downcast_ref()
                .and_then(accede_rm_agent::Error::from_sqlx);
            say(&format!(
                "the first holder's write was refused: {}",
                own.map_or(error.to_string(), ToString::to_string)
            ))
        }
    }
}

async fn run_scenario(args: &Args, books: &AtPool) -> Result<()> {
    let table = "CREATE TABLE IF NOT EXISTS month_end (id int PRIMARY KEY, closed_by text); \
                 INSERT INTO month_end VALUES (1, NULL) ON CONFLICT DO NOTHING";
    sqlx::raw_sql(table).execute(books.plain()).await?;
    let mut first = Command::new(std::env::current_exe()?);
    first.arg("--sleeper").args(std::env::args_os().skip(1));
    let mut first = first
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let mut printed = BufReader::new(
        first
            .stdout
            .take()
            .context("cannot read the first holder's output")?,
    )
    .lines();
    let process = first
        .id()
        .and_then(|id| Pid::from_raw(id as i32))
        .context("the first holder has exited")?;
    let line = printed.next_line().await?.unwrap_or_default();
    ensure!(line.contains("has the lock"), "{line}");
    say(&line)?;
    kill_process(process, Signal::STOP)?;
    say("the first holder is suspended")?;
    close_month(args, books, "second", async |token| {
        say(&format!(
            "the second holder has the lock, with token {token}"
        ))
    })
    .await?;
    say("the second holder's write succeeded")?;
    kill_process(process, Signal::CONT)?;
    first.wait().await?;
    say(&printed.next_line().await?.unwrap_or_default())?;
    let by: String = sqlx::query_scalar("SELECT closed_by FROM month_end")
        .fetch_one(books.plain())
        .await?;
    ensure!(
        by == "second",
        "the first holder overwrote the second holder's write"
    );
    say("the month was closed by the second holder")
}

/// Acquires the lock, runs `meanwhile`, and then writes.
async fn close_month(
    args: &Args,
    books: &AtPool,
    who: &str,
    meanwhile: impl AsyncFnOnce(u64) -> Result<()>,
) -> Result<()> {
    let write = sqlx::query("UPDATE month_end SET closed_by = $1 WHERE id = 1").bind(who);
    let Some(held) = take_external_lock(&args.place, books).await? else {
        let client = TransactionClient::connect(&args.coordinator).await?;
        let lock = client.lock(NAME).wait(Duration::from_secs(60)).await?;
        // No token is needed: the coordinator decides both who has the lock and what commits.
        let transaction = lock
            .run(client.begin(Options::new("close-month")))
            .await??;
        transaction.scope(write.execute(books)).await?;
        meanwhile(lock.token()).await?;
        transaction.commit().await?;
        return Ok(lock.release().await?);
    };
    meanwhile(held.token).await?;
    let mut tx = books.begin().await?;
    tx.fence(NAME, held.token).await?;
    write.execute(&mut *tx).await?;
    tx.commit().await?;
    held.release.await
}

async fn take_external_lock(place: &Place, books: &AtPool) -> Result<Option<Held>> {
    let redis = async |url: &String| {
        redis::Client::open(url.as_str())?
            .get_multiplexed_async_connection()
            .await
    };
    Ok(Some(match place {
        Place::Coordinator => return Ok(None),
        Place::Sql => loop {
            if let Some(lease) = books.lease(NAME, TERM).await? {
                let token = lease.token();
                let release = Box::pin(async move {
                    lease.release().await;
                    Ok(())
                });
                break Held { token, release };
            }
            tokio::time::sleep(POLL).await;
        },
        Place::Redis { url } => on_redis::take(redis(url).await?, NAME, TERM).await?,
        Place::Redlock { urls } => {
            redlock::take(try_join_all(urls.iter().map(redis)).await?, NAME, TERM).await
        }
        Place::Zookeeper { address } => {
            let session = zookeeper_client::Client::connector().with_session_timeout(2 * TERM);
            on_zookeeper::take(&session.connect(address).await?, NAME).await?
        }
    }))
}

fn say(line: &str) -> Result<()> {
    Ok(writeln!(std::io::stdout(), "{line}")?)
}
