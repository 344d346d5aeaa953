//! `jobs`: compares the CPU time of everyday jobs, at two sizes, with that on a direct connection.

mod client;
mod list;
mod stage;
mod work;

use std::path::Path;

use anyhow::{Context as _, ensure};
use clap::{Args, ValueEnum};
use serde::Serialize;

use self::{list::JOBS, stage::Stage, work::Work};
use crate::{
    at::server::Database,
    coordinator::Coordinator,
    proxy::Server,
    report::{self, Row, Sample, median, progress, rounded},
};

const EXPLANATION: &str = "\
Each job runs at each of its sizes in a new database, first on a direct connection and then in each
way. The result is the CPU time of database, proxy and coordinator together, including phase two,
divided by that on the direct connection. For the Rust library, what it adds to the service's own CPU
time counts too. Results are medians over rounds, after one round to warm up.

Jobs run in a global transaction that commits, unless their name says local or rollback. A direct
connection commits all of them. The schema commands are compared with creating the tables, and only
the database's time counts for them.

Examples:
  ./dev bench jobs
  ./dev bench jobs --database mariadb --way proxy --job delete,counter --json";

/// The options of `jobs`.
#[derive(Debug, Args)]
#[command(after_help = EXPLANATION)]
pub(crate) struct Options {
    /// Databases to measure, in turn.
    #[arg(long, value_delimiter = ',', default_values = ["postgres"])]
    database: Vec<Server>,
    /// The ways to reach the database. Held sessions need PostgreSQL.
    #[arg(long, value_delimiter = ',', default_value = "proxy,held,library")]
    way: Vec<Way>,
    /// Run only the jobs whose names contain one of these texts.
    #[arg(long, value_delimiter = ',', value_name = "TEXT")]
    job: Vec<String>,
    /// Run each job only at its smallest size.
    #[arg(long)]
    small: bool,
    /// Rounds per result.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=20))]
    rounds: u32,
}

/// How a job reaches the database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
enum Way {
    #[value(skip)]
    Direct,
    /// AT through the proxy.
    Proxy,
    /// Held sessions through the proxy.
    Held,
    /// AT in the Rust library.
    Library,
}

#[derive(Debug, Serialize)]
struct Figures {
    database: &'static str,
    job: &'static str,
    size: u32,
    way: Way,
    direct_ms: f64,
    ms: f64,
    ratio: f64,
}

impl Row for Figures {
    fn head() -> Vec<&'static str> {
        vec!["database", "job", "size", "way", "direct", "cost", "ratio"]
    }

    fn cells(&self) -> Vec<String> {
        vec![
            self.database.to_owned(),
            self.job.to_owned(),
            self.size.to_string(),
            format!("{:?}", self.way).to_lowercase(),
            format!("{:.2} ms", self.direct_ms),
            format!("{:.2} ms", self.ms),
            format!("{:.1}", self.ratio),
        ]
    }
}

/// The servers that all jobs on one kind of database share.
struct Bench<'a> {
    options: &'a Options,
    accede: &'a Path,
    server: Server,
    database: Database,
    coordinator: Coordinator,
}

/// The CPU time of one run of a job, in milliseconds.
#[derive(Clone, Copy)]
struct Cost {
    servers: f64,
    client: f64,
}

/// Runs `jobs` and prints its table or JSON.
///
/// # Errors
/// Fails if a server does not start or a job fails.
pub(crate) async fn run(options: &Options, accede: &Path, json: bool) -> anyhow::Result<()> {
    let is_wanted =
        |name: &str| options.job.is_empty() || options.job.iter().any(|text| name.contains(text));
    let jobs = Vec::from_iter(JOBS.iter().filter(|job| is_wanted(job.name)));
    ensure!(
        !jobs.is_empty(),
        "no job has such a name; there are {}",
        Vec::from_iter(JOBS.iter().map(|job| job.name)).join(", ")
    );
    let mut rows = Vec::new();
    for &server in &options.database {
        let bench = Bench {
            options,
            accede,
            server,
            database: Database::start_for_many_clients(server.into()).await?,
            coordinator: Coordinator::start(accede).await?,
        };
        for job in &jobs {
            let sizes = if options.small {
                &job.sizes[..1]
            } else {
                job.sizes
            };
            for &size in sizes {
                let work = (job.work)(server, size);
                let compared = Box::pin(bench.compare(job.name, size, &work)).await;
                rows.extend(compared.with_context(|| format!("{} at {size}", job.name))?);
            }
        }
        bench.coordinator.stop().await?;
        bench.database.stop().await?;
    }
    report::print(&rows, json)
}

impl Bench<'_> {
    async fn compare(
        &self,
        job: &'static str,
        size: u32,
        work: &Work,
    ) -> anyhow::Result<Vec<Figures>> {
        let is_possible = |way: &&Way| {
            (**way != Way::Held || self.server == Server::Postgres) && !work.not_in.contains(way)
        };
        let ways = Vec::from_iter(self.options.way.iter().filter(is_possible));
        let mut rows = Vec::new();
        if ways.is_empty() {
            return Ok(rows);
        }
        let direct = self.measure(work, Way::Direct).await?;
        for &way in ways {
            let cost = self.measure(work, way).await;
            let cost = cost.with_context(|| format!("{way:?}"))?;
            let ms = match way {
                Way::Library => cost.servers + (cost.client - direct.client).max(0.0),
                _ => cost.servers,
            };
            let figures = Figures {
                database: self.database.kind.name(),
                job,
                size,
                way,
                direct_ms: rounded(direct.servers),
                ms: rounded(ms),
                ratio: rounded(ms / direct.servers),
            };
            progress(figures.cells().join(", "));
            rows.push(figures);
        }
        Ok(rows)
    }

    async fn measure(&self, work: &Work, way: Way) -> anyhow::Result<Cost> {
        let mut stage = Box::pin(Stage::set_up(self, work, way)).await?;
        let mut costs = Vec::new();
        for round in 0..=self.options.rounds {
            costs.push(Box::pin(stage.measure(round)).await?);
        }
        Box::pin(stage.take_down()).await?;
        let median_of = |part: fn(&Cost) -> f64| {
            median(costs.iter().skip(1).map(|cost| Sample::quiet(part(cost))))
        };
        Ok(Cost {
            servers: median_of(|cost| cost.servers),
            client: median_of(|cost| cost.client),
        })
    }
}
