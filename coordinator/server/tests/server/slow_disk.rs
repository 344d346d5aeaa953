//! Tests the daemon on a disk whose fsyncs finish only when the test lets them.

use std::{any::Any, collections::HashSet, io, path::Path, sync::Arc, time::Duration};

use accede_log::fs::{Fs, FsFile, Mode, RealFs};
use accede_proto::v1::{
    self, calls_client::CallsClient, refusal::Code, transaction_event, transaction_request::Body,
};
use accede_server::{
    Server,
    limits::{
        BATCH_COMMANDS, EARLY_BEGIN_LAG, ENTRIES_IN_FLIGHT, PART_COMMANDS, QUEUE_FOR_NEW_WORK,
    },
};
use parking_lot::{Condvar, Mutex};
use tokio::time::timeout;

use crate::{
    held,
    support::{Daemon, Rm, Tm, config, process, soon},
};

const TIMEOUT_MS: u32 = 600_000;

#[derive(Debug, Default)]
struct Gate {
    /// How many more fsyncs may finish. `None` means no limit.
    permits: Mutex<Option<u32>>,
    changed: Condvar,
}

impl Gate {
    fn permit(&self, fsyncs: Option<u32>) {
        *self.permits.lock() = fsyncs;
        self.changed.notify_all();
    }

    fn pass(&self) {
        let mut permits = self.permits.lock();
        self.changed
            .wait_while(&mut permits, |left| *left == Some(0));
        *permits = permits.map(|left| left - 1);
    }
}

/// A guard that lets all fsyncs finish when it is dropped, so that the daemon can stop even if a
/// test fails.
struct Disk(Arc<Gate>);

impl Drop for Disk {
    fn drop(&mut self) {
        self.0.permit(None);
    }
}

#[derive(Debug)]
struct Gated<T>(T, Arc<Gate>);

impl Fs for Gated<RealFs> {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.0.create_dir_all(dir)
    }

    fn open(&self, path: &Path, mode: Mode) -> io::Result<Box<dyn FsFile>> {
        let file = self.0.open(path, mode)?;
        Ok(Box::new(Gated(file, Arc::clone(&self.1))))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.remove(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.0.list(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.sync_dir(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Any + Send + Sync>> {
        self.0.lock(path)
    }

    fn available_bytes(&self, dir: &Path) -> io::Result<u64> {
        self.0.available_bytes(dir)
    }
}

impl FsFile for Gated<Box<dyn FsFile>> {
    fn size(&self) -> io::Result<u64> {
        self.0.size()
    }

    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.0.read_at(buf, offset)
    }

    fn write_at(&self, buf: &[u8], offset: u64) -> io::Result<usize> {
        self.0.write_at(buf, offset)
    }

    fn reserve(&self, bytes: u64) -> io::Result<()> {
        self.0.reserve(bytes)
    }

    fn sync_data(&self) -> io::Result<()> {
        // Hold back only the fsyncs of the log's writer. Another thread prepares the next log
        // segment, and must not use up the fsyncs that the test allows.
        if std::thread::current().name() == Some("accede-log-writer") {
            self.1.pass();
        }
        Ok(())
    }
}

async fn start() -> (Daemon, Disk) {
    let (dir, gate) = (tempfile::tempdir().expect("a directory"), Arc::default());
    let mut config = config(dir.path());
    config.fs = Arc::new(Gated(RealFs, Arc::clone(&gate)));
    let server = Server::start(config).await.expect("the daemon starts");
    (Daemon { dir, server }, Disk(gate))
}

/// The sum of a metric's series.
async fn metric(daemon: &Daemon, name: &str) -> f64 {
    let page = daemon.page("/metrics").await;
    let series = page.lines().filter(|line| line.starts_with(name));
    let value = |line: &str| line.rsplit(' ').next()?.parse::<f64>().ok();
    series.filter_map(value).sum()
}

/// Sends a commit, and waits until it has left the queue for the log.
async fn propose_commit(daemon: &Daemon, tm: &mut Tm, xid: u64) {
    let before = metric(daemon, "accede_commands_total").await;
    tm.send(xid, Body::Commit(v1::CommitRequest { xid })).await;
    soon(async {
        while metric(daemon, "accede_commands_total").await <= before {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn requests_that_arrive_during_an_fsync_share_the_next_fsync() {
    let (daemon, disk) = start().await;
    let mut tm = Tm::connect(&daemon).await;
    let mut xids = Vec::new();
    for _ in 0..50 {
        xids.push(tm.begun(TIMEOUT_MS).await);
    }
    disk.0.permit(Some(0));
    for &xid in &xids {
        propose_commit(&daemon, &mut tm, xid).await;
    }
    // Do not expect a response for the last commit, which may not have reached the log's writer
    // yet.
    xids.pop();

    disk.0.permit(Some(2));
    let mut waiting: HashSet<u64> = xids.into_iter().collect();
    while !waiting.is_empty() {
        let event = tm.next().await;
        if let Some(transaction_event::Body::Outcome(outcome)) = event.body {
            assert_eq!(outcome.status(), v1::Status::Committing);
            waiting.remove(&event.tag);
        }
    }
}

#[tokio::test]
async fn overload_is_refused_and_the_backlog_takes_few_fsyncs() {
    let (daemon, disk) = start().await;
    let mut tm = Tm::connect(&daemon).await;
    let open = tm.begun(TIMEOUT_MS).await;
    disk.0.permit(Some(0));

    let room = QUEUE_FOR_NEW_WORK + ENTRIES_IN_FLIGHT * BATCH_COMMANDS;
    let mut last = 0;
    for _ in 0..=room {
        last = tm.begin(TIMEOUT_MS).await;
    }
    let mut refused = Vec::new();
    while refused.last() != Some(&last) {
        if let Some(transaction_event::Body::BeginRefused(begin)) = tm.next().await.body {
            assert_eq!(begin.refusal.expect("a reason").code(), Code::Overloaded);
            refused.push(begin.xid);
        }
    }
    assert!(room + 1 - refused.len() >= QUEUE_FOR_NEW_WORK);

    // A commit is never refused, even under overload. It is queued behind everything that was
    // accepted, and gets its response after at most two fsyncs for each log entry that the backlog
    // is split into.
    tm.send(open, Body::Commit(v1::CommitRequest { xid: open }))
        .await;
    disk.0.permit(Some((room / PART_COMMANDS * 2) as u32));
    loop {
        let event = tm.next().await;
        if let Some(transaction_event::Body::Outcome(outcome)) = event.body {
            assert_eq!(
                (event.tag, outcome.status()),
                (open, v1::Status::Committing)
            );
            break;
        }
    }

    disk.0.permit(None);
    let next = tm.begun(TIMEOUT_MS).await;
    assert_eq!(tm.commit(next).await.status(), v1::Status::Committing);
}

#[tokio::test]
async fn held_commit_responds_without_an_fsync_of_its_reports() {
    let (daemon, disk) = start().await;
    let mut tm = Tm::connect(&daemon).await;
    let mut rm = Rm::connect(&daemon, &["stock", "money"]).await;
    let orders = held::decided(&mut tm, &mut rm).await;
    disk.0.permit(Some(0));
    for order in &orders {
        rm.finished(order).await;
    }
    let outcome = held::outcome(&mut tm, 77).await;
    assert_eq!(
        (outcome.status(), outcome.hidden),
        (v1::Status::Committed, false)
    );
    disk.0.permit(None);
    tm.reaches(outcome.xid, v1::Status::Committed).await;
}

#[tokio::test]
async fn held_branches_prepare_before_the_fsync_of_the_request_and_commit_after_it() {
    let (daemon, disk) = start().await;
    let mut tm = Tm::connect(&daemon).await;
    let mut rm = Rm::connect(&daemon, &["stock", "money"]).await;
    let xid = held::two(&mut tm, &mut rm).await;
    disk.0.permit(Some(0));
    tm.send(77, Body::Commit(v1::CommitRequest { xid })).await;
    for order in [rm.order().await, rm.order().await] {
        assert_eq!(order.action(), v1::Action::Prepare);
        rm.finish(&order, v1::branch_finished::Result::Prepared(v1::Empty {}))
            .await;
    }
    assert!(
        timeout(Duration::from_millis(200), rm.order())
            .await
            .is_err()
    );
    disk.0.permit(None);
    for order in [rm.order().await, rm.order().await] {
        assert_eq!(order.action(), v1::Action::Commit);
    }
}

async fn begin_early(daemon: &Daemon, timeout_ms: u32) -> Result<u64, tonic::Status> {
    let mut request = tonic::Request::new(v1::BeginRequest {
        name: "early".into(),
        timeout_ms,
        parent: 0,
        require_proof: false,
    });
    request
        .metadata_mut()
        .insert("accede-begin", "early".parse().expect("ASCII"));
    Ok(daemon
        .transactions()
        .await
        .begin(request)
        .await?
        .get_ref()
        .xid)
}

#[tokio::test]
async fn early_begin_needs_no_fsync_until_the_log_falls_behind() {
    let (daemon, disk) = start().await;
    // This also leases the leader's worker id.
    begin_early(&daemon, u32::MAX).await.expect_err("too long");
    disk.0.permit(Some(0));
    let first = soon(begin_early(&daemon, TIMEOUT_MS)).await.expect("begun");
    let next = || timeout(EARLY_BEGIN_LAG * 3, begin_early(&daemon, TIMEOUT_MS));
    soon(async { while next().await.is_ok() {} }).await;
    disk.0.permit(None);
    // The stall has stretched the time for which a begin waits for a request.
    Tm::connect(&daemon).await;
    let last = begin_early(&daemon, TIMEOUT_MS).await.expect("begun");

    let daemon = daemon.restart().await;
    // The former leader would have handed out this XID next.
    let lost = v1::CommitRequest {
        xid: last + (1 << 13),
    };
    let outcome = daemon
        .transactions()
        .await
        .commit(lost)
        .await
        .expect("decided")
        .into_inner();
    assert_eq!(
        (outcome.status(), outcome.retryable),
        (v1::Status::RolledBack, true)
    );
    let second = begin_early(&daemon, TIMEOUT_MS).await.expect("begun");
    let worker = |xid| accede_core::Xid::new(xid).expect("an XID").worker();
    assert_ne!(worker(first), worker(second));
    // Await a timeout that outlasts the former leader's lease.
    let lease_ms = accede_core::limits::LEASE_TTL_MS;
    let xid = begin_early(&daemon, lease_ms + 100).await.expect("begun");
    let mut client = daemon.transactions().await;
    let mut status = async |xid| {
        let outcome = client.get_outcome(v1::GetOutcomeRequest { xid }).await;
        outcome.expect("known").get_ref().status()
    };
    while status(xid).await == v1::Status::Active {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    for xid in [first, last] {
        assert_eq!(status(xid).await, v1::Status::Active);
    }
}

fn attempt(xid: u64, attempt: u64) -> v1::CallAttempt {
    v1::CallAttempt {
        xid,
        call: "1".into(),
        target: "PUT /take".into(),
        attempt,
    }
}

#[tokio::test]
async fn call_needs_no_fsync_even_of_its_begin() {
    let (daemon, disk) = start().await;
    let mut tm = Tm::connect_at_level(&daemon, (process(), None), 0).await;
    let mut calls = CallsClient::new(daemon.channel().await);
    begin_early(&daemon, u32::MAX).await.expect_err("too long");
    disk.0.permit(Some(0));
    let early = soon(begin_early(&daemon, TIMEOUT_MS)).await.expect("begun");
    for xid in [early, tm.begin(TIMEOUT_MS).await] {
        let first = soon(calls.start(attempt(xid, 1))).await.expect("answered");
        assert!(first.get_ref().granted, "{first:?}");
        let mut other = calls.clone();
        let (retry, _) = soon(async {
            tokio::join!(other.start(attempt(xid, 2)), calls.release(attempt(xid, 1)))
        })
        .await;
        assert!(retry.expect("answered").get_ref().granted);
    }
}

#[tokio::test]
async fn call_after_a_resent_begin_rolls_back_as_retryable() {
    let daemon = Daemon::start().await;
    let mut tm = Tm::connect_at_level(&daemon, (process(), None), 0).await;
    // The first leader may have granted a call, and then lost this begin.
    let lost = tm.make_xid();
    let client = (tm.process, Some(tm.lease.worker));
    let daemon = daemon.restart().await;
    let mut tm = Tm::connect_at_level(&daemon, client, lost).await;
    assert_eq!(tm.begun(TIMEOUT_MS).await, lost);
    let fresh = tm.begun(TIMEOUT_MS).await;

    let mut calls = CallsClient::new(daemon.channel().await);
    for (xid, is_granted) in [(lost, false), (fresh, true)] {
        let answer = calls.start(attempt(xid, 1)).await.expect("answered");
        assert_eq!(answer.get_ref().granted, is_granted, "{answer:?}");
        assert_eq!(tm.commit(xid).await.retryable, !is_granted);
    }
}
