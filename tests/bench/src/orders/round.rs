//! Sends one round of orders to a shop.

use std::{
    fmt,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use futures_util::future::try_join_all;
use rand::{SeedableRng as _, rngs::StdRng};
use reqwest::{Client, StatusCode};
use tokio::{runtime::Handle, sync::Semaphore};

use super::{
    books::{self, Books, Responses, Totals},
    front::{self, Failure, INVALID, REFUSED},
    servers::Servers,
    shop::Shop,
    workload::{Load, Order, Rows, Workload},
};
use crate::{child::Running, clock};

/// Orders beyond this many in flight are not sent, and count as refused.
const IN_FLIGHT: usize = 250;
const WARM_UP_CLIENTS: u64 = 6;
/// The number of orders after which the JIT has compiled the code that they use.
const WARM_UP_ORDERS: i64 = 20_000;

/// What one round measured.
pub(super) struct Round {
    /// The median latency of the committed orders.
    pub(super) p50_ms: f64,
    pub(super) p99_ms: f64,
    /// The percentage of valid orders that were not committed, or not known to be.
    pub(super) refused_percent: f64,
    /// Orders that were rolled back as intended.
    pub(super) invalid: usize,
    /// The time from the last response to the end of phase two.
    pub(super) backlog_s: f64,
    /// The CPU time per order in the databases, the services and the coordinator.
    pub(super) cpu_ms: [f64; 3],
    /// The inconsistency that was found after the round, if any.
    pub(super) imbalance: Option<String>,
}

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            p50_ms,
            p99_ms,
            refused_percent,
            backlog_s,
            ..
        } = self;
        match &self.imbalance {
            Some(why) => write!(f, "the books do not balance: {why}"),
            None => write!(
                f,
                "p50 {p50_ms:.1} ms, p99 {p99_ms:.1} ms, {refused_percent:.1} % refused, backlog {backlog_s:.1} s"
            ),
        }
    }
}

async fn place_order(client: &Client, url: &str, order: &Order) -> Result<(), Failure> {
    front::send(client.post(url).json(order)).await
}

/// Warms up the shop by sending orders as fast as a few clients can.
pub(super) async fn warm_up(
    shop: &Shop,
    workloads: &[Workload],
    time: Duration,
) -> anyhow::Result<()> {
    let (client, until) = (front::client()?, clock::now() + time);
    let repeat = async |seed| {
        let mut random = StdRng::seed_from_u64(seed);
        for (at, &workload) in workloads.iter().cycle().enumerate() {
            let order = Order::new(shop.next_order(), at, workload, Rows::Uniform, &mut random);
            let placed = place_order(&client, &shop.front, &order).await;
            // The first orders may fail while the services connect, so only the last result counts.
            if (clock::now() >= until || order.id >= WARM_UP_ORDERS) && !order.is_invalid {
                let tails = || {
                    shop.processes
                        .iter()
                        .map(Running::tail)
                        .collect::<Vec<_>>()
                        .join("\n")
                };
                return placed.map_err(|(status, text)| {
                    anyhow::anyhow!(
                        "{} takes no orders: {status}, {text}\n{}",
                        shop.way,
                        tails()
                    )
                });
            }
        }
        Ok(())
    };
    try_join_all((0..WARM_UP_CLIENTS).map(repeat)).await?;
    let settled = books::settle(shop).await?;
    ensure!(
        settled.is_some(),
        "{} did not finish phase two after its warm-up",
        shop.way
    );
    Ok(())
}

pub(super) async fn run(shop: &Shop, servers: &Servers, load: Load) -> anyhow::Result<Round> {
    // Warm up again, because caches expired while the other variants were measured.
    warm_up(shop, &[load.workload], Duration::ZERO).await?;
    let groups = [
        servers.database_processes(),
        shop.processes.iter().collect(),
        servers.deciders(shop.way),
    ];
    let cpu = |group: &[&Running]| {
        group
            .iter()
            .map(|running| running.cpu_time_with_children())
            .sum::<anyhow::Result<Duration>>()
    };
    let (orders, totals) = (load.orders(|| shop.next_order()), Totals::of(shop).await?);
    let (count, mut cpu_before) = (orders.len() as f64, Vec::new());
    for group in &groups {
        cpu_before.push(cpu(group)?);
    }

    let (responses, mut times) = offer(shop.front.as_str().into(), orders).await?;
    let backlog = books::settle(shop).await?;

    let mut cpu_ms = [0.0; 3];
    for ((ms, group), before) in cpu_ms.iter_mut().zip(&groups).zip(cpu_before) {
        *ms = cpu(group)?.saturating_sub(before).as_secs_f64() * 1e3 / count;
    }
    times.sort_unstable();
    let quantile = |part: f64| {
        let rank = (times.len() as f64 * part).ceil() as usize;
        times
            .get(rank.saturating_sub(1))
            .map_or(0.0, |time| time.as_secs_f64() * 1e3)
    };
    Ok(Round {
        p50_ms: quantile(0.5),
        p99_ms: quantile(0.99),
        refused_percent: (responses.refused.len() + responses.unknown.len()) as f64 * 100.0 / count,
        invalid: responses.invalid.len(),
        backlog_s: backlog.unwrap_or_default().as_secs_f64(),
        cpu_ms,
        imbalance: match backlog {
            Some(_) => Books::read(shop, totals, &responses)
                .await?
                .imbalance(&responses, load.workload),
            None => Some("phase two did not finish".to_owned()),
        },
    })
}

/// Sends each order when it is due. Returns the responses, and the latencies of the committed
/// orders.
async fn offer(
    url: Arc<str>,
    orders: Vec<(Duration, Order)>,
) -> anyhow::Result<(Responses, Vec<Duration>)> {
    let (client, limiter) = (front::client()?, Arc::new(Semaphore::new(IN_FLIGHT)));
    let send = move |due: Instant, order: Order| {
        let (client, url, limiter) = (client.clone(), Arc::clone(&url), Arc::clone(&limiter));
        async move {
            let status = match limiter.try_acquire() {
                Ok(_permit) => place_order(&client, &url, &order)
                    .await
                    .map_or_else(|(status, _)| status, |()| StatusCode::OK),
                Err(_) => REFUSED,
            };
            (order, status, clock::now() - due)
        }
    };
    let runtime = Handle::current();
    let pace = move || {
        let (start, mut sent) = (clock::now(), Vec::new());
        for (due, order) in orders {
            clock::sleep_until(start + due);
            sent.push(runtime.spawn(send(start + due, order)));
        }
        sent
    };
    let sent = tokio::task::spawn_blocking(pace)
        .await
        .context("the load generator panicked")?;
    let (mut responses, mut times) = (Responses::default(), Vec::new());
    for (order, status, time) in try_join_all(sent).await? {
        let id = order.id;
        responses.declined.extend(order.is_declined.then_some(id));
        match status {
            StatusCode::OK => {
                responses.committed.push(id);
                times.push(time);
            }
            INVALID if order.is_invalid => responses.invalid.push(id),
            INVALID | REFUSED => responses.refused.push(id),
            _ => responses.unknown.push(id),
        }
    }
    Ok((responses, times))
}
