//! The workloads of `proxy` that send requests to the Django shop in `django-shop/`.

use std::{path::Path, process::Stdio, time::Duration};

use anyhow::{Context as _, Result, ensure};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines},
    process::{Child, ChildStdout, Command},
    sync::Mutex,
};

use super::{Bench, Figures, Mode, Options, mysql, postgres};
use crate::at::server::{Database, Kind};

const SERVICE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/django-shop/service.py");
const PACKAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../clients/python/src");
const WORKLOADS: [&str; 5] = [
    "get",
    "post",
    "post_other_table",
    "post_other_rows",
    "post_xid",
];

pub(super) async fn measure(
    options: &Options,
    accede: &Path,
    mode: Mode,
    kind: Kind,
) -> Result<Vec<Figures>> {
    // The baseline has a server of its own, without the capture and the proxy's periodic work.
    let direct = start_database(kind).await?;
    let bench = Bench::start(options, accede, mode, start_database(kind).await?).await?;
    let url = bench.database.url();
    let proxy = match kind {
        Kind::Postgres => postgres::set_up_proxy(&bench, &url).await?,
        _ => bench.start_proxy(&url, &[], mysql::connect).await?,
    };
    let mut proxied = service("proxied", &proxy.url);
    proxied.env("ACCEDE_COORDINATOR", &bench.coordinator.address);
    let shops = [
        Mutex::new(Shop::start(service("direct", &direct.url()))?),
        Mutex::new(Shop::start(proxied)?),
    ];

    let mut rows = Vec::new();
    for workload in WORKLOADS {
        let cpu_times = |variant: usize| match variant {
            0 => Ok([direct.cpu_time()?; 2]),
            _ => Ok([bench.database.cpu_time()?, proxy.running.cpu_time()?]),
        };
        let measure = async |variant: usize| {
            let mut shop = shops[variant].lock().await;
            shop.micros_per_request(workload, options.seconds, || cpu_times(variant))
                .await
        };
        let names = [
            format!("django_{workload}"),
            format!("django_{workload}_proxy"),
        ];
        rows.extend(bench.alternate_all(names, 1, "µs", measure).await?);
    }
    drop(shops);
    proxy.running.stop().await?;
    bench.stop().await?;
    direct.stop().await?;
    Ok(rows)
}

async fn start_database(kind: Kind) -> Result<Database> {
    let database = Database::start(kind).await?;
    let status = service("create", &database.url()).status().await;
    ensure!(
        status.context("cannot run python3")?.success(),
        "cannot create the Django shop's tables; python3 needs the packages in \
         clients/python/tests/requirements.txt, which ./dev bench installs"
    );
    Ok(database)
}

fn service(action: &str, url: &str) -> Command {
    let mut command = Command::new("python3");
    command.args([SERVICE, action, url]);
    command.env("PYTHONPATH", PACKAGE);
    command.env("PYTHONDONTWRITEBYTECODE", "1");
    command
}

/// A running `service.py`, which describes the lines that it accepts.
struct Shop {
    process: Child,
    answers: Lines<BufReader<ChildStdout>>,
}

impl Shop {
    fn start(mut command: Command) -> Result<Self> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.kill_on_drop(true).spawn()?;
        let output = process.stdout.take().context("the shop has no output")?;
        Ok(Self {
            process,
            answers: BufReader::new(output).lines(),
        })
    }

    /// Runs the workload, and returns how much each of `cpu_times` has grown per request.
    async fn micros_per_request(
        &mut self,
        workload: &str,
        seconds: u64,
        cpu_times: impl Fn() -> Result<[Duration; 2]>,
    ) -> Result<[f64; 2]> {
        self.tell(workload).await?;
        let before = cpu_times()?;
        let requests = self.tell(&seconds.to_string()).await?;
        let after = cpu_times()?;
        self.tell("end").await?;
        Ok([0, 1].map(|at| after[at].saturating_sub(before[at]).as_secs_f64() * 1e6 / requests))
    }

    /// Returns the number of requests that the line has caused.
    async fn tell(&mut self, line: &str) -> Result<f64> {
        let input = self.process.stdin.as_mut();
        let input = input.context("the shop has no input")?;
        input.write_all(format!("{line}\n").as_bytes()).await?;
        let answer = self.answers.next_line().await?;
        Ok(answer.context("the Django shop has exited")?.parse()?)
    }
}
