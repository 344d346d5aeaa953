//! `accede backup`, `accede restore` and `accede cluster recover`.

use std::{
    fs::{self, File},
    io::Write as _,
    path::Path,
};

use accede_proto::v1::Empty;
use accede_server::{
    ServerConfig,
    backup::{self, Backup},
};
use serde_json::json;

use crate::{
    args::{Recover, Restore},
    client::{Coordinator, Target},
    clock,
    failure::Failure,
    file::{self, Readers, cannot},
    output::Output,
    text,
};

const AFTERWARDS: &str = "\
What was begun or decided after that entry is not known here. Such a transaction may have ended in
some databases only: check the orders of that time, and the orphans that agents report.
Start this coordinator, and other members with empty data directories.";

pub(crate) async fn take(path: &Path, target: &Target, output: Output) -> Result<(), Failure> {
    let mut from = Coordinator::connect(target).await?;
    let mut bytes = Vec::new();
    let received = async {
        let mut pieces = from.cluster.backup(Empty {}).await?.into_inner();
        while let Some(piece) = pieces.message().await? {
            bytes.extend_from_slice(&piece.content);
        }
        Ok(())
    };
    received.await.map_err(|status| from.failure(&status))?;
    let damaged =
        |error| Failure::failed(format!("the backup arrived damaged ({error}); try again"));
    let index = Backup::read(bytes.clone()).map_err(damaged)?.index();
    file::write(path, &bytes, Readers::Owner)?;
    let size = text::bytes(bytes.len() as u64);
    let text = format!(
        "{} has everything up to log entry {index} ({size}).",
        path.display()
    );
    output.write(&json!({ "index": index, "bytes": bytes.len() }), &text)
}

pub(crate) fn restore(given: &Restore, output: Output) -> Result<(), Failure> {
    let read = fs::read(&given.file).and_then(Backup::read);
    let read = read.map_err(cannot("read the backup", &given.file))?;
    backup::restore(&ServerConfig::new(&given.data_dir), &read).map_err(Failure::failed)?;
    tell(&given.data_dir, read.index(), output)
}

pub(crate) fn recover(given: &Recover, output: Output) -> Result<(), Failure> {
    let index = backup::recover(&ServerConfig::new(&given.data_dir)).map_err(Failure::failed)?;
    let at = text::wall_time(clock::since_1970().as_millis() as u64);
    let note = json!({ "at": at, "by": given.by, "reason": given.reason, "index": index });
    let path = given.data_dir.join("RECOVERIES");
    let notes = File::options().create(true).append(true).open(&path);
    notes
        .and_then(|mut notes| writeln!(notes, "{note}"))
        .map_err(cannot("write", &path))?;
    tell(&given.data_dir, index, output)
}

fn tell(data_dir: &Path, index: u64, output: Output) -> Result<(), Failure> {
    let text = format!(
        "{} goes on from log entry {index}.\n{AFTERWARDS}",
        data_dir.display()
    );
    output.write(&json!({ "index": index }), &text)
}
