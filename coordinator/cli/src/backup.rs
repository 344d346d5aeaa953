//! Implements `accede backup`, `accede restore` and `accede cluster recover`.

use std::{
    fs::{self, File},
    io::{self, IsTerminal as _, Write as _},
    os::unix::fs::{MetadataExt as _, lchown},
    path::{Path, PathBuf},
};

use accede_proto::v1::Empty;
use accede_server::{
    ServerConfig,
    backup::{self, Backup},
    config::Place,
};
use serde_json::{Value, json};

use crate::{
    args::{self, DataDir, Recover, Restore},
    check_config,
    client::{Coordinator, Target},
    clock,
    failure::Failure,
    file::{self, Readers, cannot},
    output::{Output, write_line},
    stdio, text,
};

const AFTERWARDS: &str = "\
Transactions begun or decided after that entry are lost. They may have finished in only some
databases: check your business data from that period, and the orphans that agents report.
Start this coordinator, and start any other members with empty data directories.";

pub(crate) async fn take(path: &Path, target: &Target, output: Output) -> Result<(), Failure> {
    let to_stdout = stdio::is_stdout(path);
    if to_stdout && io::stdout().is_terminal() {
        return Err(Failure::usage(
            "a backup is binary, and stdout is a terminal; redirect it to a file, and run kubectl \
             or docker without -t",
        ));
    }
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
    let damaged = |error| {
        Failure::failed(format!(
            "the backup was damaged in transit ({error}); retry"
        ))
    };
    let index = Backup::read(bytes.clone()).map_err(damaged)?.index();
    if to_stdout {
        stdio::write(&bytes).map_err(|error| {
            Failure::failed(format!(
                "cannot write the backup to stdout: {error}; discard what was written, and retry"
            ))
        })?;
        let (value, text) = describe("The backup", index, bytes.len());
        return output.write_to(&mut io::stderr(), &value, &text);
    }
    file::write(path, &bytes, Readers::Owner)?;
    let (value, text) = describe(&path.to_string_lossy(), index, bytes.len());
    output.write(&value, &text)
}

fn describe(name: &str, index: u64, bytes: usize) -> (Value, String) {
    let size = text::bytes(bytes as u64);
    let text = format!("{name} contains everything up to log entry {index} ({size}).");
    (json!({ "index": index, "bytes": bytes }), text)
}

/// Reads and validates a whole backup, so that a truncated one changes nothing. Also returns its
/// size in bytes.
fn read(path: &Path) -> Result<(Backup, usize), Failure> {
    let (source, bytes) = if stdio::is_stdin(path) {
        let source = Path::new("on stdin");
        let bytes = stdio::read().map_err(cannot("read the backup", source))?;
        let terminal = "a backup is binary, and stdin is a terminal; redirect it from a file, and \
                        run kubectl or docker with -i but without -t";
        (source, bytes.ok_or_else(|| Failure::usage(terminal))?)
    } else {
        let bytes = fs::read(path).map_err(cannot("read the backup", path))?;
        (path, bytes)
    };
    let size = bytes.len();
    let backup = Backup::read(bytes).map_err(|error| {
        let advice = match size {
            0 if stdio::is_stdin(path) => {
                "it is empty; kubectl and docker pass stdin on only with -i".to_owned()
            }
            _ => format!("{error} ({size} bytes were read); use a complete copy"),
        };
        let source = source.display();
        Failure::failed(format!(
            "cannot read the backup {source}: {advice}. Nothing was changed"
        ))
    })?;
    Ok((backup, size))
}

pub(crate) async fn restore(given: &Restore, output: Output) -> Result<(), Failure> {
    if given.check {
        let (backup, size) = read(&given.file)?;
        let (value, text) = describe("The backup", backup.index(), size);
        return output.write(&value, &text);
    }
    let data_dir = data_dir(&given.place)?;
    let (read, _) = read(&given.file)?;
    keeping_owner(&data_dir, || {
        backup::restore(&ServerConfig::new(&data_dir), &read).map_err(Failure::failed)
    })?;
    finish(&data_dir, read.index(), output).await
}

pub(crate) async fn recover(given: &Recover, output: Output) -> Result<(), Failure> {
    let data_dir = data_dir(&given.place)?;
    let index = keeping_owner(&data_dir, || {
        let index = backup::recover(&ServerConfig::new(&data_dir)).map_err(Failure::failed)?;
        let at = text::wall_time(clock::since_1970().as_millis() as u64);
        let note = json!({ "at": at, "by": given.by, "reason": given.reason, "index": index });
        let path = data_dir.join("RECOVERIES");
        let notes = File::options().create(true).append(true).open(&path);
        let noted = notes.and_then(|mut notes| writeln!(notes, "{note}"));
        noted.map(|()| index).map_err(cannot("write", &path))
    })?;
    finish(&data_dir, index, output).await
}

/// Returns the data directory, which must be given explicitly. The default depends on the working
/// directory, which is different for a service.
fn data_dir(given: &DataDir) -> Result<PathBuf, Failure> {
    if let Some(data_dir) = &given.data_dir {
        return Ok(data_dir.clone());
    }
    let settings = check_config::load(&args::Settings {
        file: given.config.clone(),
        flags: Vec::new(),
    })?;
    match settings.place_of("data_dir") {
        Place::Default => Err(Failure::usage(
            "no data directory is specified; pass --data-dir, or --config with a file that \
             sets data_dir. The packaged service uses /var/lib/accede/data",
        )),
        _ => Ok(settings.server.data_dir),
    }
}

/// Runs `work`, then changes the owner of root's files in the data directory to the directory's
/// owner, or to its parent's owner if the directory is new. Operators run these commands as root,
/// because the packaged systemd service has a dynamic user that they cannot switch to.
fn keeping_owner<T>(
    data_dir: &Path,
    work: impl FnOnce() -> Result<T, Failure>,
) -> Result<T, Failure> {
    let owner = data_dir
        .ancestors()
        .take(2)
        .find_map(|dir| fs::metadata(dir).ok());
    let done = work()?;
    let Some(owner) = owner.filter(|owner| owner.uid() != 0) else {
        return Ok(done);
    };
    let hand_over = |path: PathBuf| match fs::symlink_metadata(&path)?.uid() {
        0 => lchown(&path, Some(owner.uid()), Some(owner.gid())),
        _ => Ok(()),
    };
    // Change the owner of regular files only, so that `lost+found` still belongs to root.
    let handed = fs::read_dir(data_dir).and_then(|entries| {
        let mut files = entries
            .flatten()
            .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file()));
        files.try_for_each(|file| hand_over(file.path()))?;
        hand_over(data_dir.to_owned())
    });
    handed
        .map(|()| done)
        .map_err(cannot("change the owner of", data_dir))
}

/// After a restore or recovery, waits until any leases that were granted in the lost part of the
/// log have expired, and prints the result. The wait comes last, so that an interrupted command
/// leaves a complete data directory.
async fn finish(data_dir: &Path, index: u64, output: Output) -> Result<(), Failure> {
    let notice = format!(
        "Waiting {} s for the lost leases to expire. Do not start the coordinator yet …",
        backup::PAUSE.as_secs()
    );
    write_line(&mut io::stderr(), &notice)?;
    tokio::time::sleep(backup::PAUSE).await;
    let text = format!(
        "{} continues from log entry {index}.\n{AFTERWARDS}",
        data_dir.display()
    );
    output.write(&json!({ "index": index }), &text)
}
