//! Runs the fencing example with each kind of lock on a real server.

use std::time::Duration;

use accede_test_servers::{broker::Server, postgres};
use accede_tests::daemon::{Daemon, free_port};
use anyhow::{Result, ensure};
use tokio::process::Command;

async fn run_example(place: &[&str], refusal: &str) -> Result<()> {
    let (folder, database) = (tempfile::tempdir()?, postgres::database().await);
    accede_rm_agent::schema::create(&database).await?;
    let daemon = Daemon::start(&folder.path().join("data"), free_port()).await?;
    let mut program = Command::new(env!("CARGO_BIN_EXE_locks-example"));
    program
        .args(["--database", &database, "--coordinator", &daemon.url()])
        .args(place)
        .kill_on_drop(true);
    let output = tokio::time::timeout(Duration::from_secs(120), program.output()).await??;
    let printed = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(
        output.status.success()
            && printed.contains("the first holder's write was refused")
            && printed.contains(refusal),
        "{printed}"
    );
    Ok(())
}

const FENCED: &str = "a later holder has token";

#[tokio::test]
async fn coordinator_lock_refuses_expired_holders_write() -> Result<()> {
    run_example(&["coordinator"], "its lock was released or lost").await
}

#[tokio::test]
async fn sql_lease_fences_expired_holders_write() -> Result<()> {
    run_example(&["sql"], FENCED).await
}

mod on_redis {
    use super::*;

    async fn connect(server: &Server) -> Result<redis::aio::MultiplexedConnection> {
        Ok(redis::Client::open(url(server))?
            .get_multiplexed_async_connection()
            .await?)
    }

    fn url(server: &Server) -> String {
        format!("redis://{}", server.address())
    }

    #[tokio::test]
    async fn single_server_and_redlock_fence_expired_holders_write() -> Result<()> {
        let servers = [
            Server::new("redis").await?,
            Server::new("redis").await?,
            Server::new("redis").await?,
            Server::new("redis").await?,
        ];
        let [one, a, b, c] = servers.each_ref().map(url);
        let (alone, three) = (["redis", &one], ["redlock", &a, &b, &c]);
        tokio::try_join!(run_example(&alone, FENCED), run_example(&three, FENCED)).map(drop)
    }

    #[tokio::test]
    async fn redlock_tokens_increase_while_servers_fail_in_turn() -> Result<()> {
        let mut servers = [
            Server::new("redis").await?,
            Server::new("redis").await?,
            Server::new("redis").await?,
        ];
        let mut last = 0;
        for down in [0, 0, 1, 2, 0] {
            let connections =
                futures_util::future::try_join_all(servers.iter().map(connect)).await?;
            servers[down].kill();
            let held =
                locks_example::redlock::take(connections, "job", Duration::from_secs(3)).await;
            ensure!(
                std::mem::replace(&mut last, held.token) < held.token,
                "{last} is not new"
            );
            held.release.await?;
            servers[down].start().await?;
        }
        Ok(())
    }

    #[tokio::test]
    async fn two_sequences_on_one_redis_counter_get_disjoint_ranges() -> Result<()> {
        let server = Server::new("redis").await?;
        let redis = connect(&server).await?;
        let [one, other] = [redis.clone(), redis].map(|redis| {
            accede_tm_client::Sequence::new(move |count| {
                let mut redis = redis.clone();
                async move {
                    redis::cmd("INCRBY")
                        .arg("invoice")
                        .arg(count)
                        .query_async(&mut redis)
                        .await
                }
            })
        });
        ensure!((one.next().await?, other.next().await?, one.next().await?) == (1, 101, 2));
        Ok(())
    }
}

mod on_zookeeper {
    use super::*;

    #[tokio::test]
    async fn lock_fences_expired_holders_write() -> Result<()> {
        let server = Server::new("zookeeper").await?;
        run_example(&["zookeeper", &server.address()], FENCED).await
    }
}
