//! Counts what a request waits for, at 0.5 ms per round trip and 1.5 ms per fsync. The time is
//! [simulated](simulation), so the counts do not depend on the machine or its load.
//!
//! An order is that of `./dev bench orders`. The test plays the front, which begins and commits as a
//! package does, and three services, each with its own database server and a proxy beside it.

mod simulation;
mod threads;

use std::{net::SocketAddr, process::Command, sync::Arc, time::Duration};

use accede_proto::Xid;
use accede_rm_agent::schema;
use accede_test_servers::{Server, free_port, node::query, postgres, until};
use accede_tests::daemon::{Daemon, binary};
use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use serde_json::{Value, json};
use tempfile::TempDir;

use self::simulation::{ONE_WAY, Simulation};
use crate::{
    client::Client,
    fixture::{Processes, Proxy, SOON, TAKE, port_and_database},
};

/// PostgreSQL's background work follows the real clock, so there is as little of it as possible.
const SETTINGS: &str = "-c max_prepared_transactions=10 -c shared_buffers=16MB -c autovacuum=off \
                        -c wal_writer_delay=10s -c bgwriter_delay=10s -c checkpoint_timeout=1h";
const TABLES: &str = "
    CREATE TABLE stock (product int PRIMARY KEY, count int NOT NULL);
    INSERT INTO stock VALUES (1, 1000000);
    CREATE TABLE orders (id serial PRIMARY KEY, paid int);
    CREATE TABLE items (id serial PRIMARY KEY, order_id int REFERENCES orders);
    CREATE TABLE visits (id serial PRIMARY KEY, page int)";
const ORDER: &str = "INSERT INTO orders (paid) VALUES (1)";
const ITEM: &str = "INSERT INTO items (order_id) VALUES (1)";
const VISIT: &str = "INSERT INTO visits (page) VALUES (1)";

/// The header with which the packages begin.
const EARLY: [&str; 2] = ["accede-begin", "early"];

/// A cold cache or background work can add to a count, so a request gets this many attempts.
const ATTEMPTS: usize = 20;
/// The simulated time between two requests, in which phase two ends.
const PAUSE: Duration = Duration::from_millis(30);

#[derive(Clone, Copy, Debug)]
enum Request {
    /// An order without a global transaction.
    PlainOrder,
    /// A begin that waits for its fsync, unlike that of a package.
    DurableBegin,
    /// An order with this many local transactions in each service.
    Order(usize),
    OrdinaryInsert,
}

#[tokio::test]
async fn requests_wait_for_no_more_round_trips_and_fsyncs_than_they_need() -> Result<()> {
    let simulation = Simulation::start()?;
    let mut shop = simulation.hurry(Shop::start(&simulation)).await?;
    let mut excesses = Vec::new();
    for (mode, limits) in [
        (
            "held",
            vec![
                (Request::PlainOrder, 11.0),
                (Request::DurableBegin, 2.0),
                (Request::Order(1), 18.5),
                (Request::Order(5), 30.5),
            ],
        ),
        (
            "at",
            vec![
                (Request::OrdinaryInsert, 2.0),
                (Request::Order(1), 18.0),
                (Request::Order(5), 75.0),
            ],
        ),
    ] {
        simulation.hurry(shop.start_proxies(mode)).await?;
        for (request, limit) in limits {
            let count = shop.count(request, limit).await?;
            if let Request::PlainOrder | Request::DurableBegin = request {
                // These cannot be faster, so they show that both kinds of server are delayed.
                ensure!(count >= limit, "the simulation misses some waits");
            }
            if count > limit {
                excesses.push(format!(
                    "{mode}, {request:?}: {count} ms instead of {limit}"
                ));
            }
        }
    }
    ensure!(excesses.is_empty(), "{excesses:#?}");
    Ok(())
}

struct Shop {
    services: Vec<(Client, Proxy)>,
    processes: Processes,
    servers: [Server; 3],
    http: reqwest::Client,
    simulation: Arc<Simulation>,
    /// The steps of the current request, each with the time at which it ended.
    steps: Vec<(&'static str, Duration)>,
}

fn url_of(server: &Server) -> String {
    format!("{}/postgres", server.base_url)
}

fn millis(time: Duration) -> f64 {
    time.div_duration_f64(Duration::from_millis(1))
}

impl Shop {
    async fn start(simulation: &Arc<Simulation>) -> Result<Self> {
        let environment = simulation.environment();
        let servers = [(); 3].map(|()| postgres::start_with(SETTINGS, &environment));
        try_join_all(servers.iter().map(url_of).map(async |url| {
            until(async || query(&url, TABLES).await).await?;
            anyhow::Ok(schema::create(&url).await?)
        }))
        .await?;

        let home = TempDir::new()?;
        let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
        let mut serve = Command::new(binary());
        serve
            .args(["serve", "--segment-bytes=8388608", "--data-dir"])
            .arg(home.path().join("data"))
            .arg(format!("--listen={address}"))
            .envs(environment.clone());
        let coordinator = Daemon::run(serve, address, home.path().join("log"))?;
        let mut processes = Processes::around(home, coordinator.serving(SOON).await?).await?;
        let port = simulation.route(address.port(), ONE_WAY).await?;
        processes.coordinator_url = format!("http://127.0.0.1:{port}");
        processes.environment = environment;
        Ok(Self {
            services: Vec::new(),
            processes,
            servers,
            http: reqwest::Client::builder()
                .no_proxy()
                .timeout(SOON)
                .build()?,
            simulation: Arc::clone(simulation),
            steps: Vec::new(),
        })
    }

    /// Replaces the proxies.
    async fn start_proxies(&mut self, mode: &str) -> Result<()> {
        self.services.clear();
        let start = async |url: String| {
            if mode == "at" {
                schema::capture(&url, &[]).await?;
            }
            let (server, database) = port_and_database(&url)?;
            let port = self.simulation.route(server, ONE_WAY).await?;
            let url = format!("postgres://postgres@127.0.0.1:{port}/{database}");
            let name = format!("--name=shop-{server}");
            let flags = ["--mode", mode, &name];
            let proxy = self.processes.proxy_to(&url, &flags).await?;
            let port = self.simulation.route(proxy.port, Duration::ZERO).await?;
            anyhow::Ok((Client::connect(port, &database, "").await?, proxy))
        };
        self.services = try_join_all(self.servers.iter().map(url_of).map(start)).await?;
        Ok(())
    }

    /// Repeats a request until it is within the limit, and returns its lowest count in milliseconds.
    async fn count(&mut self, request: Request, limit: f64) -> Result<f64> {
        let (simulation, mut lowest) = (Arc::clone(&self.simulation), f64::INFINITY);
        for _ in 0..ATTEMPTS {
            simulation
                .time(async {
                    simulation.delay(PAUSE).await;
                    Ok(())
                })
                .await?;
            let mut previous = simulation.now();
            let count = millis(simulation.time(self.send(request)).await?);
            print!("{request:?} waits {count} ms:");
            for (step, end) in self.steps.drain(..) {
                print!(" {step} {}", millis(end - previous));
                previous = end;
            }
            println!();
            lowest = lowest.min(count);
            if lowest <= limit {
                break;
            }
        }
        Ok(lowest)
    }

    async fn send(&mut self, request: Request) -> Result<()> {
        let begin = json!({"name": "order", "timeout_ms": 600_000});
        match request {
            Request::DurableBegin => self.ask("Begin", None, &begin).await.map(drop),
            Request::PlainOrder => self.call_services("local", 1).await,
            Request::OrdinaryInsert => {
                self.join(0, "local").await?;
                self.execute(0, VISIT).await
            }
            Request::Order(transactions) => {
                let begun = self.ask("Begin", Some(EARLY), &begin).await?;
                let decimal = begun["xid"].as_str().context("no XID")?;
                let xid = Xid::from_u64(decimal.parse()?).context("no XID")?;
                self.call_services(&xid.to_string(), transactions).await?;
                let outcome = self.ask("Commit", None, &json!({"xid": decimal})).await?;
                ensure!(outcome["decision"] == "DECISION_COMMIT", "{outcome}");
                Ok(())
            }
        }
    }

    async fn call_services(&mut self, xid: &str, transactions: usize) -> Result<()> {
        for (service, write) in [TAKE, ITEM, TAKE].into_iter().enumerate() {
            self.simulation.delay(ONE_WAY).await;
            self.join(service, xid).await?;
            self.note("call");
            for number in 0..transactions {
                self.execute(service, "BEGIN").await?;
                if write == ITEM && number == 0 {
                    self.execute(service, ORDER).await?;
                }
                self.execute(service, write).await?;
                self.execute(service, "COMMIT").await?;
            }
            self.simulation.delay(ONE_WAY).await;
            self.note("return");
        }
        Ok(())
    }

    async fn join(&mut self, service: usize, xid: &str) -> Result<()> {
        let (client, _) = &mut self.services[service];
        client.ok(&[&format!("SET accede.xid = '{xid}'")]).await
    }

    /// Like most drivers, this uses the extended protocol for all but BEGIN and COMMIT.
    async fn execute(&mut self, service: usize, sql: &'static str) -> Result<()> {
        let (client, _) = &mut self.services[service];
        let (verb, answer) = match sql.split_once(' ') {
            Some((verb, _)) => (verb, client.pipeline(&[sql]).answer().await?),
            None => (sql, client.run(sql).await?),
        };
        let is_done = answer.starts_with(verb) && !answer.contains("error");
        ensure!(is_done, "{sql}: {answer}: {}", client.error);
        self.note(verb);
        Ok(())
    }

    async fn ask(
        &mut self,
        method: &'static str,
        header: Option<[&str; 2]>,
        request: &Value,
    ) -> Result<Value> {
        let coordinator = &self.processes.coordinator_url;
        let url = format!("{coordinator}/accede.v1.Transactions/{method}");
        let mut post = self.http.post(url);
        if let Some([name, value]) = header {
            post = post.header(name, value);
        }
        let response = post.json(request).send().await?;
        let response = response.error_for_status()?.json().await?;
        self.note(method);
        Ok(response)
    }

    fn note(&mut self, step: &'static str) {
        self.steps.push((step, self.simulation.now()));
    }
}
