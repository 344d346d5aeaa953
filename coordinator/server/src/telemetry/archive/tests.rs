use std::{collections::BTreeSet, fs, path::Path};

use accede_core::{
    Begin, BindResource, BranchDone, Command, Commit, Effects, Entry, Lease, LeaseWorker, Mode,
    Payload, ProcessId, RegisterBranch, Reply, RequestId, RollBack, State, TakeOffice, Timestamp,
    WallTime,
};
use parking_lot::RwLock;

use super::*;
use crate::limits::{ARCHIVE_FILES, MIN_ARCHIVE_BYTES};

const SOON: Duration = Duration::from_secs(20);

/// A state machine in which tests begin and end transactions.
struct World {
    state: SharedState,
    index: u64,
    at: u64,
    begun: u64,
    lease: Option<Lease>,
}

impl World {
    fn new() -> Self {
        let mut world = Self {
            state: Arc::new(RwLock::new(State::new())),
            index: 0,
            at: 1_000,
            begun: 0,
            lease: None,
        };
        world.apply(Command::TakeOffice(TakeOffice::default()));
        world.apply(Command::BindResource(BindResource {
            resource: "stock".into(),
            database: [1; 16],
        }));
        let lease = world.apply(Command::LeaseWorker(LeaseWorker {
            process: ProcessId(1),
            name: "front".into(),
            worker: None,
        }));
        if let Reply::Leased(lease) = lease {
            world.lease = Some(lease);
        }
        world
    }

    fn apply(&mut self, command: Command) -> Reply {
        self.index += 1;
        let entry = Entry {
            index: self.index,
            at: Timestamp(self.at),
            wall: WallTime(WallTime::XID_EPOCH.0 + self.at),
            command,
        };
        self.state.write().apply(entry, &mut Effects::new())
    }

    fn begin(&mut self) -> Xid {
        self.at += 1;
        self.begun += 1;
        let floor = self.lease.as_ref().expect("it is leased").floor_ms;
        let (time, sequence) = (floor + (self.begun >> 9), self.begun & 511);
        let xid = Xid::new((time << 22) | (sequence << 13)).expect("above zero");
        let begun = self.apply(Command::Begin(Begin {
            process: ProcessId(1),
            xid,
            name: "order".into(),
            timeout_ms: 60_000,
            parent: None,
        }));
        assert_eq!(begun, Reply::Ok);
        xid
    }

    fn committed(&mut self) -> Xid {
        let xid = self.begin();
        self.apply(Command::Commit(Commit { xid }));
        xid
    }

    fn start(&self, directory: &Path) -> (Archive, Arc<Metrics>) {
        let metrics = Arc::new(Metrics::new());
        let config = ArchiveConfig {
            directory: directory.to_owned(),
            bytes: MIN_ARCHIVE_BYTES,
        };
        let archive = Archive::start(&config, Arc::clone(&self.state), Arc::clone(&metrics));
        (archive.expect("a directory"), metrics)
    }
}

/// Returns the lines of all archive files, in order.
fn lines(directory: &Path) -> Vec<String> {
    let mut files: Vec<_> = fs::read_dir(directory)
        .expect("a directory")
        .map(|entry| entry.expect("readable").path())
        .filter(|path| path.extension().is_some_and(|suffix| suffix == "jsonl"))
        .collect();
    files.sort();
    let text = files
        .iter()
        .map(|path| fs::read_to_string(path).expect("UTF-8"));
    let text: String = text.collect();
    text.lines().map(ToOwned::to_owned).collect()
}

fn xids(directory: &Path) -> Vec<String> {
    let xid = |line: &String| {
        let line: serde_json::Value = serde_json::from_str(line).expect("JSON");
        line["xid"].as_str().expect("a text").to_owned()
    };
    lines(directory).iter().map(xid).collect()
}

fn counted(metrics: &Metrics, line: &str) -> bool {
    metrics
        .render(&crate::telemetry::metrics::Reading::default())
        .lines()
        .any(|have| have == line)
}

#[test]
fn archive_line_contains_the_transaction_and_its_branches() {
    let mut world = World::new();
    let xid = world.begin();
    let registered = world.apply(Command::RegisterBranch(RegisterBranch {
        xid,
        request: RequestId {
            process: ProcessId(2),
            sequence: 1,
        },
        agent: ProcessId(2),
        resource: "stock".into(),
        mode: Mode::At,
        locks: Vec::new(),
        payload: Payload::default(),
        wait_limit_ms: 0,
        holds_local_locks: true,
        can_keep_open: false,
    }));
    let Reply::Registered { branch, .. } = registered else {
        panic!("{registered:?}");
    };
    world.apply(Command::BranchDone(BranchDone { xid, branch }));
    world.at += 25;
    world.apply(Command::RollBack(RollBack {
        xid,
        detail: "sold \"out\"".into(),
    }));
    let state = world.state.read();
    let transaction = state.transaction(xid).expect("known");
    let text = String::from_utf8(line(transaction, None)).expect("UTF-8");
    assert_eq!(
        text,
        format!(
            "{{\"xid\":\"{xid}\",\"name\":\"order\",\"outcome\":\"rolled_back\",\
             \"reason\":{{\"code\":\"requested\",\"detail\":\"sold \\\"out\\\"\"}},\
             \"began_wall_ms\":1767225601001,\"ended_wall_ms\":1767225601001,\"ended_at\":1001,\
             \"branches\":[{{\"branch\":1,\"resource\":\"stock\",\"mode\":\"AT\",\
             \"status\":\"finishing\",\"attempts\":1}}]}}\n"
        )
    );
    assert_eq!(record::read(text.as_bytes()), Some((xid, Timestamp(1001))));
    assert_eq!(record::read(b"{\"xid\":\"77\"}"), None);
}

#[test]
fn displayed_age_and_end_time_include_coordinator_downtime() {
    const HOUR_MS: u64 = 3_600_000;
    let mut world = World::new();
    let xid = world.begin();
    world.at += 25;
    world.apply(Command::Commit(Commit { xid }));
    let state = world.state.read();
    let transaction = state.transaction(xid).expect("known");
    let began = transaction.began_wall().0;
    for (wall, passed) in [
        (WallTime(began + HOUR_MS), HOUR_MS),
        // In this case, the wall clock was set back after the transaction began.
        (WallTime(began - HOUR_MS), 25),
    ] {
        let text = String::from_utf8(line(transaction, Some(wall))).expect("UTF-8");
        let ended = format!("\"ended_wall_ms\":{}", began + passed);
        assert!(text.contains(&ended), "{ended} in {text}");
        let now = clock::Moment {
            at: state.now(),
            wall,
        };
        assert_eq!(now.age(transaction), passed);
    }
}

#[tokio::test]
async fn ended_transactions_are_archived_once_and_in_order() {
    let folder = tempfile::tempdir().expect("a folder");
    let directory = folder.path().join("history");
    let mut world = World::new();
    let (archive, metrics) = world.start(&directory);
    let mut expected = Vec::new();
    for _ in 0..1_000 {
        let xid = world.committed();
        archive.ended(xid);
        expected.push(xid.to_string());
    }
    archive.close(SOON).await;
    assert_eq!(xids(&directory), expected);
    assert!(counted(&metrics, "accede_archived_total 1000"));
    archive.ended(world.committed());
    archive.close(SOON).await;
    assert_eq!(lines(&directory).len(), 1_000, "it is closed");
}

#[tokio::test]
async fn catch_up_after_a_crash_archives_all_retained_transactions() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut world = World::new();
    let (archive, _) = world.start(folder.path());
    for _ in 0..10 {
        archive.ended(world.committed());
    }
    archive.close(SOON).await;
    drop(archive);
    // These transactions ended while the archive was closed, and its last line was torn.
    let missed: Vec<Xid> = (0..500).map(|_| world.committed()).collect();
    let file = folder.path().join("transactions-0000000001.jsonl");
    let whole = fs::metadata(&file).expect("it is there").len();
    fs::OpenOptions::new()
        .write(true)
        .open(&file)
        .and_then(|file| file.set_len(whole - 7))
        .expect("torn");

    let (archive, _) = world.start(folder.path());
    archive.catch_up();
    let later = world.committed();
    archive.ended(later);
    archive.close(SOON).await;
    let found: BTreeSet<String> = xids(folder.path()).into_iter().collect();
    assert_eq!(found.len(), 511);
    assert!(missed.iter().all(|xid| found.contains(&xid.to_string())));
    drop(archive);

    // A second scan for unarchived transactions finds none, so it adds no line.
    let before = lines(folder.path()).len();
    let (archive, _) = world.start(folder.path());
    archive.catch_up();
    archive.close(SOON).await;
    assert_eq!(lines(folder.path()).len(), before);
}

#[tokio::test]
async fn scan_after_a_crash_adds_only_the_missing_ones_of_transactions_that_ended_together() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut world = World::new();
    let all: Vec<Xid> = (0..1_000).map(|_| world.begin()).collect();
    let (archive, _) = world.start(folder.path());
    for &xid in all.iter().rev() {
        world.apply(Command::Commit(Commit { xid }));
    }
    // Archive every third transaction, as if a crash had lost the others.
    all.iter()
        .rev()
        .step_by(3)
        .for_each(|xid| archive.ended(*xid));
    archive.close(SOON).await;
    let (archive, _) = world.start(folder.path());
    // Scan for unarchived transactions twice, as if this daemon became the leader twice in a row.
    archive.catch_up();
    archive.catch_up();
    archive.close(SOON).await;
    let mut found = xids(folder.path());
    found.sort();
    assert_eq!(found, Vec::from_iter(all.iter().map(Xid::to_string)));
}

#[tokio::test]
async fn closed_archive_can_be_reopened_immediately() {
    let folder = tempfile::tempdir().expect("a folder");
    let world = World::new();
    for _ in 0..300 {
        let (archive, _) = world.start(folder.path());
        archive.close(SOON).await;
    }
}

#[tokio::test]
async fn full_archive_queue_drops_transactions_without_blocking() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut world = World::new();
    let xid = world.committed();
    let (archive, metrics) = world.start(folder.path());
    {
        // Hold the state's write lock, which blocks the archive's thread when it looks up its first
        // batch, so that the queue fills up.
        let state = Arc::clone(&world.state);
        let _write_guard = state.write();
        for _ in 0..ARCHIVE_QUEUE + ARCHIVE_BATCH + 7 {
            archive.ended(xid);
        }
        let rendered = metrics.render(&crate::telemetry::metrics::Reading::default());
        let dropped = rendered
            .lines()
            .find_map(|line| line.strip_prefix("accede_archive_dropped_total{reason=\"behind\"} "))
            .and_then(|count| count.parse::<usize>().ok())
            .expect("counted");
        assert!((7..=ARCHIVE_BATCH + 7).contains(&dropped), "{dropped}");
    }
    archive.close(SOON).await;
}

#[tokio::test]
async fn transaction_evicted_from_memory_before_archiving_is_counted_as_dropped() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut world = World::new();
    let never = world.begin();
    let unknown = Xid::new(never.get() + (1 << 13)).expect("above zero");
    let (archive, metrics) = world.start(folder.path());
    archive.ended(unknown);
    archive.close(SOON).await;
    assert!(counted(
        &metrics,
        "accede_archive_dropped_total{reason=\"forgotten\"} 1"
    ));
}

#[tokio::test]
async fn failed_archive_write_is_counted_and_later_writes_succeed() {
    let folder = tempfile::tempdir().expect("a folder");
    let directory = folder.path().join("history");
    let mut world = World::new();
    let (archive, metrics) = world.start(&directory);
    fs::remove_dir_all(&directory).expect("removed");
    archive.ended(world.committed());
    while !counted(
        &metrics,
        "accede_archive_dropped_total{reason=\"failed\"} 1",
    ) {
        tokio::task::yield_now().await;
    }
    fs::create_dir(&directory).expect("made");
    archive.ended(world.committed());
    archive.close(SOON).await;
    assert_eq!(lines(&directory).len(), 1);
}

#[test]
fn archive_deletes_the_oldest_file_to_stay_within_its_size_limit() {
    let folder = tempfile::tempdir().expect("a folder");
    let most = MIN_ARCHIVE_BYTES;
    let mut line = vec![b'x'; ARCHIVE_BATCH_BYTES - 1];
    line.push(b'\n');
    let (mut files, last) = Files::open(folder.path(), most).expect("opened");
    assert_eq!(last.at, None);
    let size = || -> u64 {
        let entries = fs::read_dir(folder.path()).expect("readable");
        let sizes = entries.map(|entry| entry.expect("there").metadata().expect("there").len());
        sizes.sum()
    };
    let mut removed = 0;
    for _ in 0..3 * most / line.len() as u64 {
        removed += files.write(&line).expect("written");
        assert!(size() <= most, "{} bytes", size());
    }
    assert!(removed >= ARCHIVE_FILES, "{removed} files");
    assert!(size() > most - 2 * most / ARCHIVE_FILES);
    let oldest = folder.path().join("transactions-0000000001.jsonl");
    assert!(!oldest.exists());
    let other = Files::open(folder.path(), most).err().expect("locked");
    assert!(other.to_string().contains("another daemon"), "{other}");
    drop(files);
    let (mut files, last) = Files::open(folder.path(), most).expect("free again");
    assert_eq!(last.at, None, "these lines are not transactions");
    files.write(&line).expect("appended");
    files.sync().expect("fsynced");
}

#[test]
fn error_names_an_unusable_archive_directory() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("file");
    fs::write(&file, "").expect("written");
    let config = ArchiveConfig {
        directory: file.clone(),
        bytes: MIN_ARCHIVE_BYTES,
    };
    let world = World::new();
    let failed = Archive::start(&config, Arc::clone(&world.state), Arc::new(Metrics::new()));
    let text = failed.err().expect("no directory").to_string();
    assert!(text.contains(&file.display().to_string()), "{text}");
}
