//! Tests `accede lock run`.

use std::process::Stdio;

use anyhow::{Context as _, Result};
use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader},
    process::{Child, ChildStdout},
    time::timeout,
};

use super::{Fixture, SOON};

/// A command with a child of its own that ignores SIGTERM.
struct Job {
    program: Child,
    output: BufReader<ChildStdout>,
    lock: String,
}

impl Job {
    async fn start(fixture: &Fixture) -> Result<Self> {
        let script = "(trap '' TERM; echo $ACCEDE_LOCK; exec sleep 600) & wait";
        let mut command = fixture.command("lock run job -- sh -c");
        let mut program = command.arg(script).stdout(Stdio::piped()).spawn()?;
        let mut output = BufReader::new(program.stdout.take().context("piped")?);
        let mut lock = String::new();
        output.read_line(&mut lock).await?;
        Ok(Self {
            program,
            output,
            lock,
        })
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        let pid = self.program.id().and_then(|id| Pid::from_raw(id as i32));
        Ok(kill_process(
            pid.context("the command is running")?,
            signal,
        )?)
    }

    /// Waits for the exit code. The output pipe closes only when all of the command's processes are
    /// gone.
    async fn exit_code(mut self) -> Result<Option<i32>> {
        timeout(SOON, self.output.read_to_end(&mut Vec::new())).await??;
        Ok(self.program.wait().await?.code())
    }
}

#[tokio::test]
async fn command_gets_its_arguments_and_a_token_and_its_exit_code_is_returned() -> Result<()> {
    let fixture = Fixture::new().await?;
    let mut command = fixture.command("lock run job -- sh -c");
    command.args(["echo \"$ACCEDE_LOCK_TOKEN/$0\"; exit 3", "a  b;$HOME"]);
    let mut tokens = Vec::new();
    for _ in 0..2 {
        let output = command.output().await?;
        assert_eq!(output.status.code(), Some(3), "{output:?}");
        let said = String::from_utf8(output.stdout)?;
        tokens.push(
            said.strip_suffix("/a  b;$HOME\n")
                .context("the arguments are passed unchanged")?
                .parse::<u64>()?,
        );
    }
    assert!(tokens[0] < tokens[1]);
    let missing = fixture
        .command("lock run job -- ./missing")
        .output()
        .await?;
    assert!(String::from_utf8(missing.stderr)?.contains("cannot run ./missing"));
    fixture
        .accede("lock run job --wait 0s -- true")
        .await
        .map(drop)
}

#[tokio::test]
async fn held_lock_refuses_a_second_command_until_a_signal_stops_the_first() -> Result<()> {
    let fixture = Fixture::new().await?;
    let job = Job::start(&fixture).await?;
    let second = fixture
        .command("lock run job --wait 0s -- echo ran")
        .output()
        .await?;
    assert_eq!((second.status.code(), second.stdout.len()), (Some(75), 0));
    job.signal(Signal::TERM)?;
    assert_eq!(job.exit_code().await?, Some(128 + 15));
    fixture
        .accede("lock run job --wait 0s -- true")
        .await
        .map(drop)
}

#[tokio::test]
async fn command_and_its_children_die_on_a_lost_lock_or_a_kill() -> Result<()> {
    let fixture = Fixture::new().await?;
    let job = Job::start(&fixture).await?;
    fixture
        .accede(&format!("tx rollback {}", job.lock.trim()))
        .await?;
    assert_eq!(job.exit_code().await?, Some(76));
    let job = Job::start(&fixture).await?;
    job.signal(Signal::KILL)?;
    assert_eq!(job.exit_code().await?, None);
    Ok(())
}
