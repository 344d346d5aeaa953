//! Implements `accede backup`.

use std::{
    io::{self, IsTerminal as _},
    path::Path,
};

use accede_proto::v1::Empty;
use accede_server::{
    ServerConfig,
    backup::{self, Backup, store},
};
use serde_json::{Value, json};

use crate::{
    args,
    client::{Coordinator, Target},
    failure::Failure,
    file::{self, Readers},
    log_place::{LogPlace, keeping_owner},
    output::{Output, write_line},
    stdio, text,
};

pub(crate) async fn take(
    given: &args::Backup,
    target: &Target,
    output: Output,
) -> Result<(), Failure> {
    let path = &given.file;
    if stdio::is_stdout(path) && io::stdout().is_terminal() {
        return Err(Failure::usage(
            "a backup is binary, and stdout is a terminal; redirect it to a file, and run kubectl \
             or docker without -t",
        ));
    }
    if given.is_final {
        return take_final(path, &LogPlace::find(&given.place)?, output).await;
    }
    let place = given.place.is_given().then(|| LogPlace::find(&given.place));
    let bytes = match place.transpose()? {
        None => download(target).await?,
        Some(LogPlace::Store(database)) => {
            write_line(
                &mut io::stderr(),
                &format!("Reading the log in {database} …"),
            )?;
            store::take(&database).await.map_err(Failure::failed)?
        }
        Some(LogPlace::Directory(_)) => {
            return Err(Failure::usage(
                "only a final backup reads a data directory. For an ordinary one, omit --data-dir \
                 and --config, which asks the running coordinator",
            ));
        }
    };
    let (value, text) = save(path, &bytes)?;
    report(path, &value, &text, output)
}

async fn download(target: &Target) -> Result<Vec<u8>, Failure> {
    let mut client = Coordinator::connect(target).await?;
    let mut bytes = Vec::new();
    let received = async {
        let mut pieces = client.cluster.backup(Empty {}).await?.into_inner();
        while let Some(piece) = pieces.message().await? {
            bytes.extend_from_slice(&piece.content);
        }
        Ok(())
    };
    received.await.map_err(|status| client.failure(&status))?;
    Ok(bytes)
}

/// Retires the log first and writes the file afterward, so that no final backup ever exists of a
/// log that can still serve.
async fn take_final(path: &Path, place: &LogPlace, output: Output) -> Result<(), Failure> {
    if !stdio::is_stdout(path) {
        file::check_writable(path)
            .map_err(|why| Failure::failed(format!("{why}. Nothing was changed")))?;
    }
    let notice = format!("Checking that nothing serves {place}, and retiring its log …");
    write_line(&mut io::stderr(), &notice)?;
    let bytes = match place {
        LogPlace::Directory(data_dir) => keeping_owner(data_dir, || {
            backup::retire(&ServerConfig::new(data_dir)).map_err(Failure::failed)
        })?,
        LogPlace::Store(database) => store::retire(database).await.map_err(Failure::failed)?,
    };
    let (value, text) = save(path, &bytes).map_err(|why| {
        Failure::failed(format!(
            "{why}. {place} is already retired; repeat this command to get its backup"
        ))
    })?;
    let text = format!(
        "{text}\n{place} is retired, and never serves again. Continue with `accede restore`, in \
         one place only:\nan empty store (--store) or an empty data directory (--data-dir). That \
         is also the way back."
    );
    report(path, &value, &text, output)
}

/// Validates a backup, writes it, and describes it.
fn save(path: &Path, bytes: &[u8]) -> Result<(Value, String), Failure> {
    let damaged = |error| {
        Failure::failed(format!(
            "the backup was damaged in transit ({error}); retry"
        ))
    };
    let backup = Backup::read(bytes.to_vec()).map_err(damaged)?;
    if stdio::is_stdout(path) {
        stdio::write(bytes).map_err(|error| {
            Failure::failed(format!(
                "cannot write the backup to stdout: {error}; discard what was written, and retry"
            ))
        })?;
        return Ok(describe("The backup", &backup, bytes.len()));
    }
    file::write(path, bytes, Readers::Owner)?;
    Ok(describe(&path.to_string_lossy(), &backup, bytes.len()))
}

fn report(path: &Path, value: &Value, text: &str, output: Output) -> Result<(), Failure> {
    if stdio::is_stdout(path) {
        output.write_to(&mut io::stderr(), value, text)
    } else {
        output.write(value, text)
    }
}

pub(crate) fn describe(name: &str, backup: &Backup, bytes: usize) -> (Value, String) {
    let (index, size) = (backup.index(), text::bytes(bytes as u64));
    let mut text = format!("{name} contains everything up to log entry {index} ({size}).");
    if backup.is_final() {
        text.push_str(" It is a final backup.");
    }
    let value = json!({ "index": index, "bytes": bytes, "final": backup.is_final() });
    (value, text)
}
