//! A Seata client with one connection for begin and commit, and one for branches.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use accede_tests::seata::{ASK, Frame, frame, long, text, who};
use anyhow::{Context as _, ensure};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncWriteExt as _, BufReader},
    net::TcpStream,
    sync::{mpsc, oneshot, watch},
    task::JoinSet,
    time::timeout,
};

use super::Workload;

/// Seata's message type codes.
const BEGIN: u8 = 1;
const BRANCH_COMMIT: u8 = 3;
const COMMIT: u8 = 7;
const REGISTER_BRANCH: u8 = 11;
const REGISTER_TM: u8 = 101;
const REGISTER_RM: u8 = 103;
/// Seata's status codes.
const BRANCH_COMMITTED: u8 = 5;
const COMMITTED: u8 = 9;

const RESOURCES: [&str; 2] = ["stock", "account"];
/// How long to wait for a response, or for the remaining phase-two work.
const TIMEOUT: Duration = Duration::from_secs(120);

struct Connection {
    out: mpsc::UnboundedSender<Vec<u8>>,
    pending: Arc<Mutex<HashMap<u32, oneshot::Sender<Frame>>>>,
    last_id: AtomicU32,
    /// The number of branches committed through this connection.
    finished: watch::Receiver<u64>,
    _tasks: JoinSet<anyhow::Result<()>>,
}

impl Connection {
    async fn open(port: u16, role: u8, fields: &[&[u8]]) -> anyhow::Result<Self> {
        let stream = TcpStream::connect(("127.0.0.1", port)).await?;
        stream.set_nodelay(true)?;
        let ((reader, mut writer), (out, mut queue)) =
            (stream.into_split(), mpsc::unbounded_channel::<Vec<u8>>());
        let (mut tasks, (count, finished)) = (JoinSet::new(), watch::channel(0));
        tasks.spawn(async move {
            let mut frames = Vec::new();
            while queue.recv_many(&mut frames, usize::MAX).await > 0 {
                writer
                    .write_all(&std::mem::take(&mut frames).concat())
                    .await?;
            }
            Ok(())
        });
        let pending = Arc::<Mutex<HashMap<u32, oneshot::Sender<Frame>>>>::default();
        let (waiting, answers, mut reader) =
            (Arc::clone(&pending), out.clone(), BufReader::new(reader));
        tasks.spawn(async move {
            loop {
                let frame = Frame::read(&mut reader).await?;
                if frame.code == BRANCH_COMMIT {
                    answers.send(frame.answer(BRANCH_COMMITTED))?;
                    count.send_modify(|count| *count += 1);
                } else if let Some(caller) = waiting.lock().remove(&frame.id) {
                    // Sending fails if the task that made the request has stopped waiting for the
                    // response.
                    let _ = caller.send(frame);
                }
            }
        });
        let connection = Self {
            out,
            pending,
            last_id: AtomicU32::new(0),
            finished,
            _tasks: tasks,
        };
        connection.request(role, fields).await?;
        Ok(connection)
    }

    async fn request(&self, code: u8, fields: &[&[u8]]) -> anyhow::Result<Frame> {
        let (id, (caller, answer)) = (self.last_id.fetch_add(1, Relaxed), oneshot::channel());
        self.pending.lock().insert(id, caller);
        self.out.send(frame(ASK, id, code, fields))?;
        let answer = timeout(TIMEOUT, answer)
            .await
            .context("a request got no response")??;
        ensure!(
            answer.fields[0] == 1,
            "a request failed: {}",
            String::from_utf8_lossy(&answer.fields)
        );
        Ok(answer)
    }
}

pub(super) struct Client {
    /// Seata's code for the branch type: 0 for AT, 1 for TCC.
    kind: u8,
    resources: [String; 2],
    manager: Connection,
    branches: Connection,
}

impl Client {
    pub(super) async fn connect(workload: Workload, port: u16) -> anyhow::Result<Self> {
        let (kind, prefix) = if workload == Workload::SeataAt {
            (0, "jdbc:mysql://db/")
        } else {
            (1, "")
        };
        let (resources, who) = (
            RESOURCES.map(|name| format!("{prefix}{name}")),
            who("2.0.0"),
        );
        Ok(Self {
            kind,
            manager: Connection::open(port, REGISTER_TM, &[&who]).await?,
            branches: Connection::open(port, REGISTER_RM, &[&who, &long(&resources.join(","))])
                .await?,
            resources,
        })
    }

    pub(super) async fn transaction(&self) -> anyhow::Result<()> {
        let xid = text(
            &self
                .manager
                .request(BEGIN, &[&60_000_u32.to_be_bytes(), &text("order")])
                .await?
                .xid(),
        );
        for resource in &self.resources {
            let row = if self.kind == 0 {
                format!("t:{}", rand::random::<u64>())
            } else {
                String::new()
            };
            self.branches
                .request(
                    REGISTER_BRANCH,
                    &[
                        &xid,
                        &[self.kind],
                        &text(resource),
                        &long(&row),
                        &long("{}"),
                    ],
                )
                .await?;
        }
        let status = self
            .manager
            .request(COMMIT, &[&xid, &text("")])
            .await?
            .fields[2];
        ensure!(status == COMMITTED, "a commit returned status {status}");
        Ok(())
    }

    /// Waits until this many transactions have finished phase two.
    pub(super) async fn finished(&self, transactions: u64) -> anyhow::Result<()> {
        let mut finished = self.branches.finished.clone();
        let all = finished.wait_for(|branches| *branches >= transactions * RESOURCES.len() as u64);
        timeout(TIMEOUT, all)
            .await
            .context("phase two did not finish")??;
        Ok(())
    }
}
