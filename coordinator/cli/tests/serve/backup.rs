//! Tests backup, restore and recovery from a damaged directory, as docs/operations/backup.md
//! describes them.

use std::{fs, path::Path};

use accede_proto::v1::{
    BeginRequest, BranchDone, BranchRequest, CommitRequest, Mode, OpenBranchSession,
    RegisterBranch, RequestId, Resource, RollBackRequest, branch_request::Body,
    branches_client::BranchesClient, transactions_client::TransactionsClient,
};
use rustix::process::Signal;

use crate::{
    daemon::{Daemon, accede, run},
    directory,
};

fn copy(from: &Path, to: &Path) {
    fs::create_dir(to).expect("created");
    for entry in fs::read_dir(from).expect("readable") {
        let entry = entry.expect("readable");
        fs::copy(entry.path(), to.join(entry.file_name())).expect("copied");
    }
}

/// Creates an open, a rolled-back and a committing transaction, and returns their XIDs. The last
/// one is waiting for its agent.
async fn transactions(url: String) -> [String; 3] {
    let mut client = TransactionsClient::connect(url.clone())
        .await
        .expect("it listens");
    let mut xids = Vec::new();
    for name in ["open", "back", "forth"] {
        let begin = BeginRequest {
            name: name.to_owned(),
            timeout_ms: 3_600_000,
            parent: 0,
            require_proof: false,
        };
        xids.push(client.begin(begin).await.expect("begun").into_inner().xid);
    }
    let back = RollBackRequest {
        xid: xids[1],
        reason: "the customer left".to_owned(),
    };
    client.roll_back(back).await.expect("rolled back");
    let mut branches = BranchesClient::connect(url).await.expect("it listens");
    // Open an agent session to register the database with the coordinator. Once the session ends,
    // the database has no agent.
    let open = BranchRequest {
        tag: 1,
        body: Some(Body::Open(OpenBranchSession {
            agent_name: "stock@test".to_owned(),
            agent: 7,
            resources: vec![Resource {
                name: "stock-db".to_owned(),
                database_id: vec![1; 16].into(),
            }],
            ..Default::default()
        })),
    };
    let (send, receive) = tokio::sync::mpsc::channel(1);
    send.send(open).await.expect("the channel is open");
    let requests = tokio_stream::wrappers::ReceiverStream::new(receive);
    let mut events = branches
        .session(requests)
        .await
        .expect("opened")
        .into_inner();
    events.message().await.expect("open").expect("attached");
    let register = RegisterBranch {
        xid: xids[2],
        request: Some(RequestId {
            client: 7,
            sequence: 1,
        }),
        resource: "stock-db".to_owned(),
        mode: Mode::At.into(),
        row_locks: vec!["product 7".into()],
        agent: 7,
        ..Default::default()
    };
    let branch = branches
        .register(register)
        .await
        .expect("registered")
        .into_inner()
        .branch;
    drop((send, events));
    let done = BranchDone {
        xid: xids[2],
        branch,
    };
    branches.done(done).await.expect("logged");
    client
        .commit(CommitRequest { xid: xids[2] })
        .await
        .expect("committed");
    [0, 1, 2].map(|at| format!("{:016x}", xids[at]))
}

fn assert_transactions(daemon: &Daemon, xids: &[String; 3]) {
    let show = |xid: &str| {
        let (code, detail) = daemon.run_json(&["tx", "show", xid]);
        assert_eq!(code, Some(0), "{detail}");
        detail
    };
    let open = show(&xids[0]);
    assert_eq!(
        (&open["status"], &open["name"]),
        (&"active".into(), &"open".into())
    );
    let back = show(&xids[1]);
    assert_eq!(back["status"], "rolled-back");
    assert_eq!(back["roll_back_detail"], "the customer left");
    let committing = show(&xids[2]);
    assert_eq!(
        (&committing["status"], &committing["decision"]),
        (&"committing".into(), &"commit".into())
    );
    assert_eq!(committing["branches"][0]["resource"], "stock-db");
    assert_eq!(
        committing["branches"][0]["waiting_for_agent"], true,
        "{committing}"
    );
    let (_, why) = daemon.run_json(&["tx", "why", &xids[2]]);
    assert!(
        why.to_string()
            .contains("no process that serves stock-db is attached"),
        "{why}"
    );
    let (_, list) = daemon.run_json(&["tx", "list", "--status", "active,committing"]);
    assert_eq!(
        list["transactions"].as_array().map(Vec::len),
        Some(2),
        "{list}"
    );
    let (code, refused) = daemon.run_json(&[
        "tx", "repair", &xids[2], "retry", "--by", "ann", "--reason", "a test",
    ]);
    assert_eq!(code, Some(1), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn copied_data_directory_keeps_all_transactions() {
    let dir = directory();
    let (first, second) = (dir.path().join("first"), dir.path().join("second"));
    let daemon = Daemon::start(&first).await;
    let xids = transactions(daemon.url()).await;
    assert_transactions(&daemon, &xids);
    let (_, status) = daemon.run_json(&["status"]);
    let (has_succeeded, stdout, stderr) = daemon.stop(Signal::TERM).await;
    assert!(has_succeeded, "{stderr}");
    assert!(
        stdout.contains(r#""undecided":1,"unfinished":1"#),
        "{stdout}"
    );
    copy(&first, &second);
    // Delete the original directory to show that the copy does not need it.
    fs::remove_dir_all(&first).expect("removed");
    let daemon = Daemon::start(&second).await;
    assert_transactions(&daemon, &xids);
    let (_, again) = daemon.run_json(&["status"]);
    assert_eq!(status["cluster_id"], again["cluster_id"]);
    assert_eq!(again["resources"][0]["name"], "stock-db");
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a UTF-8 path")
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_uses_the_configured_data_directory_and_restoring_into_its_parent_is_reported() {
    const BOOTSTRAPPING: &str = "bootstrapping a new, empty cluster";
    let dir = directory();
    let [state, backup, config] =
        ["state", "backup", "accede.toml"].map(|name| dir.path().join(name));
    let data = state.join("data");
    let daemon = Daemon::start(&data).await;
    assert!(
        daemon.process.output().contains(BOOTSTRAPPING),
        "{}",
        daemon.process.output()
    );
    let xids = transactions(daemon.url()).await;
    assert_eq!(daemon.run_json(&["backup", text(&backup)]).0, Some(0));
    daemon.stop(Signal::TERM).await;

    let restore = |place: &[&str]| run(&[&["restore", text(&backup)], place].concat());
    for (place, reason) in [
        (&[][..], "no data directory is specified"),
        (&["--data-dir", text(&state)], "contains the data directory"),
    ] {
        let (code, _, stderr) = restore(place);
        assert!(code != Some(0) && stderr.contains(reason), "{stderr}");
    }

    fs::remove_dir_all(&state).expect("removed");
    fs::write(&config, format!("data_dir = {:?}", text(&data))).expect("written");
    let stdin = fs::File::open(&backup).expect("opened");
    let mut from_stdin = accede(&["restore", "-", "--config", text(&config)]);
    let restored = from_stdin.stdin(stdin).output().expect("it runs");
    assert!(restored.status.success(), "{restored:?}");
    let daemon = Daemon::start(&data).await;
    assert!(!daemon.process.output().contains(BOOTSTRAPPING));
    assert_transactions(&daemon, &xids);
    daemon.stop(Signal::TERM).await;

    // Restore into the parent of the data directory by mistake. If that parent is empty, the
    // restore succeeds, and only the daemon's start can detect the mistake.
    fs::remove_dir_all(&state).expect("removed");
    assert_eq!(restore(&["--data-dir", text(&state)]).0, Some(0));
    let log = &Daemon::start(&data).await.process.output();
    assert!(
        log.contains("the parent of the data directory contains a log"),
        "{log}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_with_a_damaged_last_write_starts_only_after_an_operator_accepts_the_loss() {
    let dir = directory();
    let daemon = Daemon::start(dir.path()).await;
    let xids = transactions(daemon.url()).await;
    daemon.stop(Signal::KILL).await;
    let files = fs::read_dir(dir.path()).expect("readable");
    let mut files = files.map(|file| file.expect("readable").path());
    let has_damaged = files.any(|path| {
        let mut content = fs::read(&path).expect("readable");
        let has_the_log = content.windows(17).any(|part| part == b"the customer left");
        let last = content.iter().rposition(|byte| *byte != 0);
        last.filter(|_| has_the_log).is_some_and(|last| {
            content[last] ^= 1;
            fs::write(&path, content).is_ok()
        })
    });
    assert!(has_damaged);

    let place = ["--data-dir", text(dir.path())];
    let (code, _, stderr) = run(&[&["serve", "--listen", "127.0.0.1:0"][..], &place].concat());
    assert!(
        code != Some(0) && stderr.contains("may have been acknowledged"),
        "{stderr}"
    );
    let recover = ["cluster", "recover", "--by", "ann", "--reason", "no backup"];
    let (code, _, stderr) = run(&[&recover[..], &place].concat());
    assert_eq!(code, Some(0), "{stderr}");
    let (_, back) = Daemon::start(dir.path())
        .await
        .run_json(&["tx", "show", &xids[1]]);
    assert_eq!(back["status"], "rolled-back");
}
