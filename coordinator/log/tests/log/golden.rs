//! Checks that directories in older format versions can still be opened.

use std::path::{Path, PathBuf};

use accede_log::ClusterId;
use accede_log::backup::{self, Backup};

use crate::recorder::{Recorder, config, open, put};

const CLUSTER: ClusterId = ClusterId(0x0011_2233_4455_6677_8899_aabb_ccdd_eeff);

fn golden() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/v1")
}

/// Returns the entries in the golden directory. They span several segments, and a snapshot covers
/// some of them.
fn entries() -> Vec<Vec<u8>> {
    (0..60_usize)
        .map(|n| vec![n as u8; 10 + (n * 61) % 700])
        .collect()
}

fn settings(dir: &Path) -> accede_log::LogConfig {
    let mut config = config(dir);
    config.segment_bytes = 16 * 1024;
    config.cluster_id = Some(CLUSTER);
    config
}

fn copy_of_golden() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    for file in std::fs::read_dir(golden()).unwrap() {
        let file = file.unwrap();
        std::fs::copy(file.path(), dir.path().join(file.file_name())).unwrap();
    }
    dir
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn final_backup_of_a_version_1_directory_matches_its_golden_file_and_has_all_entries() {
    let (old, new) = (copy_of_golden(), tempfile::tempdir().unwrap());
    let retire = || backup::retire(&settings(old.path()), Recorder::default()).unwrap();
    let expected = std::fs::read(golden().with_file_name("final-backup-v1.snap")).unwrap();
    assert!(backup::holds_log(&settings(old.path())));
    assert!(retire() == expected && retire() == expected);
    assert!(!backup::holds_log(&settings(old.path())));

    let read = Backup::read(expected).unwrap();
    assert!(read.is_final());
    backup::restore(&settings(new.path()), &read, Recorder::default(), |_| ()).unwrap();
    let (log, recorder) = open(settings(new.path())).await;
    assert_eq!(recorder.entries(), entries());
    log.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn format_version_1_directory_opens() {
    let dir = copy_of_golden();
    let (log, recorder) = open(settings(dir.path())).await;
    assert_eq!(recorder.entries(), entries());
    assert_eq!(log.stats().snapshot_index, 21);
    assert_eq!(put(&log, "new").await, 61);
    log.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "writes the directory of the current version; only for a new version"]
async fn write_golden_directory_for_a_new_format_version() {
    assert!(
        !golden().exists(),
        "a golden directory is never written again"
    );
    std::fs::create_dir_all(golden()).unwrap();
    let (log, _) = open(settings(&golden())).await;
    for (n, entry) in entries().into_iter().enumerate() {
        put(&log, entry).await;
        if n == 19 {
            log.snapshot_now().await.unwrap();
        }
    }
    log.shutdown().await.unwrap();
    std::fs::remove_file(golden().join("LOCK")).unwrap();
}
