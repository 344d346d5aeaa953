//! Implements `accede lock run`, which runs a command only while it holds a named lock.

use std::{
    io::{self, IsTerminal as _},
    os::unix::process::ExitStatusExt as _,
    process::{ExitStatus, Stdio},
    time::Duration,
};

use accede_link::session::{ConnectProblem, Credentials, Dialer, normalize_addresses};
use accede_proto::v1::refusal::Code;
use accede_tm_client::{Error, Lock, TransactionClient};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::{
    process::{Child, Command},
    signal::unix::{SignalKind, signal},
    sync::mpsc,
    time::timeout,
};

use crate::{args::Run, client::Target, failure::Failure, output::Output};

const NOT_ACQUIRED: u8 = 75;
const LOST: u8 = 76;
const NOT_ALLOWED: u8 = 77;
/// The time between SIGTERM and SIGKILL for a command whose lock is lost. A lock counts as lost 5 s
/// before its lease can expire, so the command is gone before another holder starts.
const KILL_GRACE_PERIOD: Duration = Duration::from_secs(3);

/// Takes the lock, runs the command, and releases the lock.
///
/// # Errors
/// The command failed, or the lock was not acquired or was lost. The error has the command's exit
/// code or that for the lock's outcome.
pub(crate) async fn run(args: Run, target: &Target, output: Output) -> Result<(), Failure> {
    let addresses = normalize_addresses(&target.addresses).map_err(Failure::usage)?;
    // Check the credential files first, because the client would report unusable files as an
    // unreachable coordinator.
    for address in &addresses {
        Dialer::new(address, &Credentials::from_env()).map_err(Failure::usage)?;
    }
    let builder = TransactionClient::builder(addresses.first().cloned().unwrap_or_default())
        .name("accede lock run");
    let client = addresses
        .into_iter()
        .skip(1)
        .fold(builder, |builder, address| builder.member(address));
    let client = client.build().map_err(Failure::usage)?;
    let ran = hold(&client, &args).await;
    // Shutting down also leaves the lock's queue, and releases the lock if it is still held.
    client.shutdown().await;
    let token = ran?;
    if output.json {
        output.write(
            &serde_json::json!({"name": args.name, "token": token, "exit_code": 0}),
            "",
        )
    } else {
        Ok(())
    }
}

async fn hold(client: &TransactionClient, args: &Run) -> Result<u64, Failure> {
    let mut signals = signals().map_err(Failure::failed)?;
    let request = client.lock(&args.name).wait(args.wait);
    let request = match args.permits {
        Some(permits) => request.permits(permits),
        None if args.shared => request.shared(),
        None => request,
    };
    let lock = tokio::select! {
        lock = request.into_future() => lock.map_err(acquire_failure)?,
        _ = signals.recv() => return Err(Failure::Exit(NOT_ACQUIRED, "a signal interrupted the wait for the lock".to_owned())),
    };
    let (token, program) = (lock.token(), args.command[0].display());
    let ended = supervise(args, &lock, signals).await;
    // If the release gets no response, the lock is released when its lease expires.
    let released = match ended {
        Ok(None) => Ok(()),
        _ => lock.release().await,
    };
    let status =
        ended.map_err(|error| Failure::failed(format!("cannot run {program}: {error}")))?;
    let Some(status) = status.filter(|_| !matches!(released, Err(Error::LockLost { .. }))) else {
        let name = args.name.clone();
        return Err(Failure::Exit(LOST, Error::LockLost { name }.to_string()));
    };
    match status
        .code()
        .unwrap_or_else(|| 128 + status.signal().unwrap_or(0))
    {
        0 => Ok(token),
        code => Err(Failure::Exit(
            code as u8,
            format!("{program} ended with {status}"),
        )),
    }
}

/// Maps a failure to acquire the lock to an exit code. Scripts read [`NOT_ACQUIRED`] as "try again
/// later", so it is only for errors that a retry can fix.
fn acquire_failure(error: Error) -> Failure {
    let code = match &error {
        Error::InvalidOption { .. } => return Failure::usage(error),
        Error::Refused { refusal, .. }
            if matches!(refusal.code, Code::Invalid | Code::TooLarge) =>
        {
            return Failure::usage(error);
        }
        Error::CannotBegin {
            problem: Some(problem),
            ..
        } => match problem {
            ConnectProblem::NotAccepted { .. } => NOT_ALLOWED,
            ConnectProblem::Unreachable { reason, .. } if reason.contains("certificate") => {
                NOT_ALLOWED
            }
            _ => NOT_ACQUIRED,
        },
        _ => NOT_ACQUIRED,
    };
    Failure::Exit(code, error.to_string())
}

/// Runs the command and returns its exit status, or `None` if the lock was lost. None of the
/// command's processes survive this call.
async fn supervise(
    args: &Run,
    lock: &Lock,
    mut signals: mpsc::Receiver<Signal>,
) -> io::Result<Option<ExitStatus>> {
    let (mut guard, group) = guard().await?;
    let mut command = Command::new(&args.command[0]);
    command
        .args(&args.command[1..])
        .process_group(group.as_raw_nonzero().get());
    command
        .env("ACCEDE_LOCK_TOKEN", lock.token().to_string())
        .env("ACCEDE_LOCK", lock.xid().to_string());
    if io::stdin().is_terminal() {
        command.stdin(Stdio::null());
    }
    let mut child = command.spawn()?;
    let lost = lock.lost();
    tokio::pin!(lost);
    let status = loop {
        tokio::select! {
            biased;
            () = &mut lost => {
                kill_process_group(group, Signal::TERM)?;
                let _ = timeout(KILL_GRACE_PERIOD, child.wait()).await;
                break None;
            }
            status = child.wait() => break Some(status?),
            Some(signal) = signals.recv() => kill_process_group(group, signal)?,
        }
    };
    kill_process_group(group, Signal::KILL)?;
    child.wait().await?;
    guard.wait().await?;
    Ok(status)
}

/// Starts a process that leads a new process group, and kills that group when this program exits,
/// even by SIGKILL.
async fn guard() -> io::Result<(Child, Pid)> {
    let mut command = Command::new("/bin/sh");
    command.args([
        "-c",
        "trap '' TERM INT HUP QUIT; echo; read _; kill -s KILL 0",
    ]);
    let mut guard = command
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    // Wait for the shell's first line of output. From then on, the shell ignores the signals that
    // this program forwards to the process group.
    if let Some(stdout_pipe) = &mut guard.stdout {
        tokio::io::AsyncReadExt::read_u8(stdout_pipe).await?;
    }
    let group = guard.id().and_then(|id| Pid::from_raw(id as i32));
    Ok((
        guard,
        group.ok_or_else(|| io::Error::other("/bin/sh has exited"))?,
    ))
}

fn signals() -> io::Result<mpsc::Receiver<Signal>> {
    let (sender, receiver) = mpsc::channel(4);
    for forwarded in [Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT] {
        let (mut listener, sender) = (
            signal(SignalKind::from_raw(forwarded.as_raw()))?,
            sender.clone(),
        );
        tokio::spawn(async move {
            while listener.recv().await.is_some() && sender.send(forwarded).await.is_ok() {}
        });
    }
    Ok(receiver)
}
