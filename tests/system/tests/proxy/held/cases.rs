//! Runs the scripts in `cases/`, each in the simple and in the extended protocol.
//!
//! A line `== NAME` begins a case. `ACCEDE_TEST_CASE` selects the cases whose names contain it.

use std::path::PathBuf;

use accede_test_servers::postgres::Postgres;
use anyhow::{Context as _, Result, ensure};

use super::{
    script::{Protocol, Stage},
    service::{Database, Service},
};
use crate::fixture::{ALLOW_UNMARKED, Fixture};

/// Returns a report of the cases that failed.
async fn play(file: &str, mut stage: Stage<'_>, protocol: Protocol) -> Result<String> {
    let folder = [env!("CARGO_MANIFEST_DIR"), "tests/proxy/held/cases", file];
    let text = std::fs::read_to_string(PathBuf::from_iter(folder))?;
    let filter = std::env::var("ACCEDE_TEST_CASE").unwrap_or_default();
    let mut report = String::new();
    for case in text.split("\n== ").skip(1) {
        let (name, script) = case.split_once('\n').context("a case has steps")?;
        if !name.contains(&filter) {
            continue;
        }
        if let Err(error) = stage.play(script).await {
            report += &format!("\n{file}, {protocol:?}: {name}\n  {error:#}");
        }
        let reset = stage.reset().await;
        reset.with_context(|| format!("{report}\nafter {file}, {protocol:?}: {name}"))?;
    }
    Ok(report)
}

async fn check_on(file: &str, flags: &[&str], databases: [Database; 2]) -> Result<()> {
    let run = async |database, protocol| {
        let service = Service::on(database, flags).await?;
        play(file, Stage::new(service, flags, protocol), protocol).await
    };
    let [first, second] = databases;
    let (simple, extended) = tokio::try_join!(
        run(first, Protocol::Simple),
        run(second, Protocol::Extended)
    )?;
    ensure!(
        simple.is_empty() && extended.is_empty(),
        "{simple}{extended}"
    );
    Ok(())
}

async fn check(file: &str, flags: &[&str]) -> Result<()> {
    let databases = tokio::try_join!(Database::new(), Database::new())?;
    check_on(file, flags, databases.into()).await
}

#[tokio::test]
async fn local_transactions_behave_as_without_an_xid() -> Result<()> {
    check("transactions.txt", &[]).await
}

#[tokio::test]
async fn postponed_local_commit_takes_effect_or_dooms_the_transaction() -> Result<()> {
    let databases: [_; 2] = tokio::try_join!(Database::new(), Database::new())?.into();
    for database in &databases {
        database.allow_postponed_commits(true).await?;
    }
    check_on("postponed.txt", &[], databases).await
}

#[tokio::test]
async fn session_state_follows_its_client() -> Result<()> {
    check("sessions.txt", &["--copy-setting", "computed.named"]).await
}

#[tokio::test]
async fn connections_of_one_xid_take_turns() -> Result<()> {
    check("turns.txt", &[]).await
}

#[tokio::test]
async fn wait_for_a_turn_or_a_lock_ends_at_the_limit() -> Result<()> {
    check("timeouts.txt", &["--lock-wait", "1s"]).await
}

#[tokio::test]
async fn read_waits_for_the_undecided_writers_of_its_rows() -> Result<()> {
    check("reads.txt", &[]).await
}

#[tokio::test]
async fn search_waits_for_the_rows_that_it_would_miss() -> Result<()> {
    check("searches.txt", &[]).await
}

#[tokio::test]
async fn advisory_locks_last_until_the_decision() -> Result<()> {
    check("advisory_locks.txt", &[]).await
}

#[tokio::test]
async fn what_cannot_be_held_is_refused_with_a_remedy() -> Result<()> {
    check("refusals.txt", &[ALLOW_UNMARKED]).await
}

#[tokio::test]
async fn decision_or_failure_ends_the_held_session() -> Result<()> {
    check("endings.txt", &[]).await
}

#[tokio::test]
async fn second_proxy_relays_to_the_holder() -> Result<()> {
    check("replicas.txt", &[]).await
}

#[tokio::test]
async fn repeatable_read_turns_a_lost_update_into_an_error() -> Result<()> {
    check("repeatable_read.txt", &["--isolation", "repeatable-read"]).await
}

#[tokio::test]
async fn database_that_commits_last_needs_no_prepared_transactions() -> Result<()> {
    let server = Postgres::start_with("-c max_prepared_transactions=0");
    let unprepared = Database::on(&server, "refused").await?;
    let f = Fixture::bare(unprepared.admin_url.clone()).await?;
    let preparing = f.spawn(&unprepared.url, &["--mode", "held"])?;
    let refusal = preparing.refusal().await?;
    for advice in ["max_prepared_transactions", "--commit-last"] {
        assert!(refusal.contains(advice), "{refusal}");
    }
    let databases = [
        Database::on(&server, "service").await?,
        Database::new().await?,
    ];
    check_on("commit_last.txt", &["--commit-last"], databases).await
}
