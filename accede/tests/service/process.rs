//! What depends on the state of the whole process. Each test runs again in a process of its own.

use std::{env, thread};

use accede::{Accede, Error, transaction};
use anyhow::{Result, ensure};
use rustls::{ClientConfig, crypto::CryptoProvider};
use tokio::{process::Command, runtime::Runtime};

use crate::support::{Coordinator, nowhere};

/// Runs an ignored test in a new process, and returns its output.
pub(crate) async fn run_alone(test: &str, coordinator: &str) -> Result<String> {
    let mut command = Command::new(env::current_exe()?);
    command.args(["--ignored", "--exact", test]);
    command.env("ACCEDE_COORDINATOR", coordinator);
    let output = command.output().await?;
    let printed = String::from_utf8_lossy(&output.stdout);
    ensure!(printed.contains("ok. 1 passed"), "{printed}");
    Ok(printed.into_owned())
}

#[transaction]
async fn nothing() -> Result<(), Error> {
    Ok(())
}

#[tokio::test]
async fn main_finds_the_coordinator_in_the_environment() -> Result<()> {
    let coordinator = Coordinator::start().await?;
    run_alone(
        "process::main_of_a_service",
        &format!("{},{}", nowhere(), coordinator.url()),
    )
    .await?;
    Ok(())
}

#[tokio::test]
#[ignore = "another test runs it"]
async fn main_of_a_service() -> Result<()> {
    let on_another_runtime = || {
        let thread = thread::spawn(|| Runtime::new().expect("a runtime").block_on(nothing()));
        tokio::task::spawn_blocking(|| thread.join().expect("no panic"))
    };
    assert!(matches!(nothing().await, Err(Error::NotRunning)));
    let accede = Accede::builder("front").start().await?;
    nothing().await?;
    on_another_runtime().await??;
    accede.shutdown().await;
    assert!(matches!(nothing().await, Err(Error::NotRunning)));

    Accede::builder("front").for_test().start().await?;
    nothing().await?;
    assert!(matches!(
        on_another_runtime().await?,
        Err(Error::NotRunning)
    ));
    Ok(())
}

#[tokio::test]
async fn instance_ends_with_its_runtime() -> Result<()> {
    run_alone("process::two_runtimes_in_turn", &nowhere()).await?;
    Ok(())
}

#[test]
#[ignore = "another test runs it"]
fn two_runtimes_in_turn() -> Result<()> {
    let _handle = Runtime::new()?.block_on(Accede::builder("front").start())?;
    let result = Runtime::new()?.block_on(nothing());
    assert!(matches!(result, Err(Error::NotRunning)), "{result:?}");
    Ok(())
}

#[tokio::test]
async fn rustls_gets_a_provider_unless_the_application_has_chosen_one() -> Result<()> {
    run_alone("process::rustls_without_a_provider", &nowhere()).await?;
    run_alone(
        "process::rustls_with_the_provider_of_the_application",
        &nowhere(),
    )
    .await?;
    Ok(())
}

#[test]
#[ignore = "another test runs it"]
fn rustls_without_a_provider() {
    let _builder = Accede::builder("front");
    #[expect(deprecated, reason = "applications and their libraries call it")]
    let _config = ClientConfig::builder();
}

#[test]
#[ignore = "another test runs it"]
fn rustls_with_the_provider_of_the_application() {
    #[expect(deprecated, reason = "ring is the only provider in this build")]
    let mut own = rustls::crypto::ring::default_provider();
    own.cipher_suites.truncate(1);
    own.install_default().expect("none is installed");
    let _builder = Accede::builder("front");
    let installed = CryptoProvider::get_default().expect("it was installed");
    assert_eq!(installed.cipher_suites.len(), 1);
}
