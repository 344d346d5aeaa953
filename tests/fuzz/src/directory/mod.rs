//! Fuzzes the log's data directory by creating a real one, corrupting it, and opening it.
//!
//! An input is a small program. Its first byte selects one of 256 directories, which the log itself
//! writes in a run seeded by that byte. The rest is a list of edits to the files. The original
//! contents are therefore known, and everything that the log returns is checked against them.

mod edit;
mod original;
mod signed;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use accede_log::{
    ClusterId, LogConfig, MIN_SEGMENT_BYTES, OpenError, StateMachine,
    fs::{Fs as _, Mode},
    inline::InlineLog,
    sim::SimFs,
};

use self::original::Original;
use crate::{Random, input::Input};

/// The cluster id of every generated directory.
const CLUSTER: ClusterId = ClusterId(0x0123_4567_89ab_cdef_0f1e_2d3c_4b5a_6978);
/// The path of the data directory on the simulated disk.
const DIR: &str = "/data";
/// The entry that is proposed after the corruption. It differs from every earlier entry.
const NEW: &[u8] = b"after the damage";

/// The files of a directory by name.
type Files = BTreeMap<String, Vec<u8>>;

/// A state machine that records every entry.
#[derive(Debug, Default)]
struct Recorder(Vec<Vec<u8>>);

impl StateMachine for Recorder {
    type Response = ();

    fn apply(&mut self, _index: u64, entry: &[u8]) {
        self.0.push(entry.to_vec());
    }

    fn snapshot(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for entry in &self.0 {
            out.extend_from_slice(&(entry.len() as u32).to_le_bytes());
            out.extend_from_slice(entry);
        }
        out
    }

    fn restore(&mut self, mut snapshot: &[u8]) -> Result<(), String> {
        self.0.clear();
        while let Some((length, rest)) = snapshot.split_first_chunk::<4>() {
            let length = u32::from_le_bytes(*length) as usize;
            let (entry, rest) = rest.split_at_checked(length).ok_or("it ends in an entry")?;
            self.0.push(entry.to_vec());
            snapshot = rest;
        }
        match snapshot {
            [] => Ok(()),
            _ => Err("it ends in a length".to_owned()),
        }
    }
}

fn config(fs: &SimFs) -> LogConfig {
    let mut config = LogConfig::new(DIR);
    config.segment_bytes = MIN_SEGMENT_BYTES;
    config.cluster_id = Some(CLUSTER);
    config.snapshot_every.entries = 12;
    config.fs = Arc::new(fs.clone());
    config
}

fn open(fs: &SimFs) -> Result<InlineLog<Recorder>, OpenError> {
    InlineLog::open(&config(fs), Recorder::default())
}

fn path(name: &str) -> PathBuf {
    Path::new(DIR).join(name)
}

/// Creates a simulated disk that holds these files.
fn disk(files: &Files) -> SimFs {
    let fs = SimFs::new(0);
    for (name, content) in files {
        let file = fs.open(&path(name), Mode::CreateNew).expect("a new name");
        let written = file.write_at(content, 0).expect("the disk works");
        assert_eq!(written, content.len());
        file.sync_data().expect("the disk works");
    }
    fs.sync_dir(DIR.as_ref()).expect("the disk works");
    fs
}

/// Corrupts any file in a log directory, then opens the directory.
pub fn check_log(input: &[u8]) {
    check(input, |_| true);
}

/// Corrupts only snapshot files, then opens the directory.
pub fn check_snapshot_file(input: &[u8]) {
    check(input, |name| name.ends_with(".snap"));
}

/// Corrupts a directory and opens it. Either opening fails, with the same error on a retry, or the
/// log returns an exact prefix of what was written and continues from there: a new entry must
/// follow that prefix after the next power loss.
///
/// Corrupt data may have a valid checksum (see [`signed`]). No reader can detect that, so such
/// inputs are checked only for panics, endless loops and memory use.
fn check(input: &[u8], damageable: fn(&str) -> bool) {
    let mut input = Input(input);
    let original = Original::of(input.u8());
    let mut files = original.files.clone();
    let edits = edit::apply(&mut input, &mut files, damageable);
    let context = FailureContext {
        original: &original,
        files: &files,
        edits: &edits,
    };
    let fs = disk(&files);
    let before = match open(&fs) {
        Ok(mut log) => {
            let found = std::mem::take(&mut log.machine().0);
            context.expect(original.written.starts_with(&found), || {
                format!(
                    "{} entries are not a prefix of what was written",
                    found.len()
                )
            });
            let whole = found.len() == original.written.len();
            let small = matches!(edits[..], [edit::Edit::Flip]);
            context.expect(whole || !small || !original.closed, || {
                format!(
                    "one bit made {} entries of {}",
                    found.len(),
                    original.written.len()
                )
            });
            log.machine().0.clone_from(&found);
            let proposed = log.propose(NEW.into());
            context.expect(proposed.is_ok(), || format!("it opened, then {proposed:?}"));
            found
        }
        Err(error) => return check_refusal_repeats(&context, &fs, &error),
    };
    check_continues(&context, &fs.crash_losing_all(), before);
}

fn check_refusal_repeats(context: &FailureContext<'_>, fs: &SimFs, error: &OpenError) {
    assert!(!error.to_string().is_empty());
    // The log must refuse to open only because of corruption, since the simulated disk works and no
    // other process uses it.
    let fits = !matches!(
        error,
        OpenError::AnotherDaemon { .. } | OpenError::DiskFull { .. } | OpenError::Config { .. }
    );
    context.expect(fits, || format!("refused as {error}"));
    match open(&fs.kill()) {
        Err(again) if again.to_string() == error.to_string() => {}
        again => context.expect(false, || format!("refused as {error}, then {again:?}")),
    }
}

fn check_continues(context: &FailureContext<'_>, fs: &SimFs, mut expected: Vec<Vec<u8>>) {
    expected.push(NEW.to_vec());
    match open(fs) {
        Ok(mut log) => {
            let found = &log.machine().0;
            let same = *found == expected;
            context.expect(same, || {
                format!(
                    "{} entries after {} were acknowledged",
                    found.len(),
                    expected.len()
                )
            });
        }
        Err(error) => context.expect(false, || format!("it opened, then: {error}")),
    }
}

/// The corruption that was applied, for failure messages.
struct FailureContext<'a> {
    original: &'a Original,
    files: &'a Files,
    edits: &'a [edit::Edit],
}

impl FailureContext<'_> {
    fn expect(&self, holds: bool, what: impl FnOnce() -> String) {
        if holds || signed::is_forged(&self.original.files, self.files) {
            return;
        }
        let names: Vec<_> = self.files.iter().map(|(n, c)| (n, c.len())).collect();
        panic!("{}; {:?} in {names:?}", what(), self.edits);
    }
}

/// Generates a fuzz input that makes one to four file edits, or sometimes slightly mutates a corpus
/// input.
#[must_use]
pub fn make_program(random: &mut Random, kept: &[u8], other: &[u8]) -> Vec<u8> {
    if random.below(4) == 0 {
        return crate::mutate(random, kept, other);
    }
    let mut program = random.bytes(1);
    for _ in 0..=random.below(4) {
        let length = edit::OPERANDS + random.below(16);
        program.extend(random.bytes(length));
    }
    program
}
