//! Implements `accede restore` and `accede cluster recover`.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::Path,
};

use accede_server::{
    ServerConfig,
    backup::{self, Backup, store},
};
use serde_json::json;

use crate::{
    args::{Recover, Restore},
    backup::describe,
    clock,
    failure::Failure,
    file::cannot,
    log_place::{LogPlace, keeping_owner},
    output::{Output, write_line},
    stdio, text,
};

const LOST: &str = "\
Transactions begun or decided after that entry are lost. They may have finished in only some
databases: check your business data from that period, and the orphans that agents report.";
const PERHAPS_LOST: &str = "\
If the database lost later entries, their transactions may have finished in only some databases:
check your business data from that period, and the orphans that agents report.";
const MOVED: &str = "\
This is a final backup, so nothing is missing, unless another coordinator has already continued
from it.";

pub(crate) async fn run(given: &Restore, output: Output) -> Result<(), Failure> {
    if given.check {
        let (backup, size) = read(&given.file)?;
        let (value, text) = describe("The backup", &backup, size);
        return output.write(&value, &text);
    }
    let place = LogPlace::find(&given.place)?;
    let (read, _) = read(&given.file)?;
    match &place {
        LogPlace::Directory(data_dir) => keeping_owner(data_dir, || {
            backup::restore(&ServerConfig::new(data_dir), &read).map_err(Failure::failed)
        })?,
        LogPlace::Store(database) => {
            write_line(&mut io::stderr(), &format!("Restoring into {database} …"))?;
            let restored = store::restore(database, &read).await;
            restored.map_err(Failure::failed)?;
        }
    }
    let outcome = if read.is_final() { MOVED } else { LOST };
    finish(&place, read.index(), outcome, output).await
}

pub(crate) async fn recover(given: &Recover, output: Output) -> Result<(), Failure> {
    let place = LogPlace::find(&given.place)?;
    let (index, outcome) = match &place {
        LogPlace::Directory(data_dir) => (recover_directory(data_dir, given)?, LOST),
        LogPlace::Store(database) => {
            let notice = format!("Checking that no instance leads {database} …");
            write_line(&mut io::stderr(), &notice)?;
            let recovered = store::recover(database, &given.by, &given.reason).await;
            (recovered.map_err(Failure::failed)?, PERHAPS_LOST)
        }
    };
    finish(&place, index, outcome, output).await
}

fn recover_directory(data_dir: &Path, given: &Recover) -> Result<u64, Failure> {
    keeping_owner(data_dir, || {
        let index = backup::recover(&ServerConfig::new(data_dir)).map_err(Failure::failed)?;
        let at = text::wall_time(clock::since_1970().as_millis() as u64);
        let note = json!({ "at": at, "by": given.by, "reason": given.reason, "index": index });
        let path = data_dir.join("RECOVERIES");
        let notes = File::options().create(true).append(true).open(&path);
        let noted = notes.and_then(|mut notes| writeln!(notes, "{note}"));
        noted.map(|()| index).map_err(cannot("write", &path))
    })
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

/// Prints the result of a restore or recovery. For a data directory, first waits until the leases
/// that the previous coordinator granted have expired; the instances on a store wait by themselves.
/// The wait comes last, so that an interrupted command leaves a complete data directory.
async fn finish(
    place: &LogPlace,
    index: u64,
    outcome: &str,
    output: Output,
) -> Result<(), Failure> {
    let seconds = backup::PAUSE.as_secs();
    let next = match place {
        LogPlace::Directory(_) => {
            let notice = format!(
                "Waiting {seconds} s for earlier leases to expire. Do not start the coordinator \
                 yet …"
            );
            write_line(&mut io::stderr(), &notice)?;
            tokio::time::sleep(backup::PAUSE).await;
            "Start this coordinator, and start any other members with empty data directories."
                .to_owned()
        }
        LogPlace::Store(_) => format!(
            "Start the instances, unless they are running. They wait {seconds} s for earlier \
             leases to expire."
        ),
    };
    let text = format!("{place} continues from log entry {index}.\n{outcome}\n{next}");
    output.write(&json!({ "index": index }), &text)
}
