//! Runs the real log to create the valid data directories that the fuzzer then corrupts.

use std::sync::{Arc, OnceLock};

use accede_log::{
    fs::{Fs as _, Mode},
    sim::{Faults, SimFs},
};

use super::{DIR, Files, NEW, open, path};
use crate::Random;

/// The uncorrupted directory that a run of the log left behind.
#[derive(Debug, Default)]
pub(super) struct Original {
    pub(super) files: Files,
    /// Every entry that was proposed and may have survived, in order.
    pub(super) written: Vec<Vec<u8>>,
    /// Whether the log was closed cleanly, rather than killed or cut off by a power loss.
    pub(super) closed: bool,
}

impl Original {
    /// Returns the directory that this seed byte generates, creating it on first use.
    pub(super) fn of(seed: u8) -> Arc<Self> {
        static MADE: [OnceLock<Arc<Original>>; 256] = [const { OnceLock::new() }; 256];
        let made = MADE[usize::from(seed)].get_or_init(|| Arc::new(Self::run(seed)));
        Arc::clone(made)
    }

    fn run(seed: u8) -> Self {
        let mut random = Random::new(seed.into());
        let mut fs = SimFs::new(seed.into());
        let mut original = Self::default();
        let snapshots = random.below(4) != 0;
        for _ in 0..=random.below(3) {
            fs = original.run_once(&mut random, &fs, snapshots);
        }
        original.files = read(&fs);
        original
    }

    /// Opens the log, writes to it, and closes or crashes it. Returns the resulting disk.
    fn run_once(&mut self, random: &mut Random, fs: &SimFs, snapshots: bool) -> SimFs {
        let mut log = open(fs).expect("nothing was damaged yet");
        // An entry lost in a power failure was never acknowledged, and a new entry takes its index.
        self.written.clone_from(&log.machine().0);
        let ends_in_write = random.below(3) == 0;
        for _ in 0..random.below(30) {
            let entry = entry(random);
            self.written.push(entry.clone());
            log.propose(entry.into()).expect("the disk works");
            if snapshots && log.snapshot_wanted() {
                log.snapshot().expect("the disk works");
            }
        }
        if ends_in_write {
            let at = fs.operations() + random.below(3) as u64;
            fs.set_faults(Faults {
                power_off_at: Some(at),
                ..Faults::default()
            });
            let entry = entry(random);
            self.written.push(entry.clone());
            // The power fails during this write, so the entry may or may not survive.
            let _ = log.propose(entry.into());
        }
        self.closed = !ends_in_write && random.below(2) == 0;
        if self.closed {
            log.close();
            return fs.kill();
        }
        drop(log);
        match random.below(2) {
            0 if !ends_in_write => fs.kill(),
            _ => fs.crash(),
        }
    }
}

/// Generates a random log entry, which differs from all other generated entries and from [`NEW`].
fn entry(random: &mut Random) -> Vec<u8> {
    let length = match random.below(8) {
        0 => random.below(4000),
        1 => 0,
        _ => random.below(300),
    };
    random.bytes(NEW.len() + 1 + length)
}

/// Reads the data directory's files, except the saved copies of damaged data, which the log
/// ignores.
fn read(fs: &SimFs) -> Files {
    let mut names = fs.list(DIR.as_ref()).expect("the disk works");
    names.retain(|name| !name.starts_with("damaged-"));
    let content = |name: &String| {
        let file = fs
            .open(&path(name), Mode::Read)
            .expect("a listed file exists");
        let size = file.size().expect("the disk works") as usize;
        let mut content = vec![0; size];
        let read = file.read_at(&mut content, 0).expect("the disk works");
        assert_eq!(read, size);
        content
    };
    names.iter().map(|n| (n.clone(), content(n))).collect()
}
