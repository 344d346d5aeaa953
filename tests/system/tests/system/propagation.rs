//! Tests four mistakes in HTTP code that could break atomicity, with a real daemon and databases.
//! `docs/guides/propagation.md` shows code from this file.

use std::{net::SocketAddr, path::Path, time::Duration};

use accede_rm_agent::{
    AgentLimits, RmAgent, propagate::IncomingXidLayer, propagate::StrictIncomingXidLayer, schema,
    sqlite::AtPool,
};
use accede_tests::{
    daemon::{Daemon, free_port},
    eventually,
};
use accede_tm_client::{
    CommitError, Outcome, TransactionClient, Xid, current_xid, global_transaction,
    propagate::StrictOutgoingXidMiddleware,
};
use axum::{
    Json, Router,
    extract::State,
    http::StatusCode,
    routing::{get, post},
};
use reqwest_middleware::{ClientBuilder, ClientWithMiddleware};

/// A timeout far longer than any wait should take.
const SOON: Duration = Duration::from_secs(60);

/// Takes `count` items from the service's stock.
async fn take(State(pool): State<AtPool>, Json(count): Json<i64>) -> (StatusCode, String) {
    let taken = sqlx::query("UPDATE thing SET count = count - ? WHERE count >= ?")
        .bind(count)
        .bind(count)
        .execute(&pool)
        .await;
    match taken {
        Ok(done) if done.rows_affected() == 1 => (StatusCode::OK, "taken".to_owned()),
        Ok(_) => (StatusCode::CONFLICT, "there is not enough".to_owned()),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    }
}

async fn left(State(pool): State<AtPool>) -> Result<String, StatusCode> {
    let count: Result<i64, _> = sqlx::query_scalar("SELECT count FROM thing")
        .fetch_one(&pool)
        .await;
    count
        .map(|count| count.to_string())
        .map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)
}

fn app() -> Router<AtPool> {
    Router::new()
        .route("/left", get(left))
        .route("/take", post(take))
}

fn strict_app() -> Router<AtPool> {
    Router::new()
        .route("/left", get(left)) // reads come from outside, too
        .route("/take", post(take))
        .layer(StrictIncomingXidLayer)
}

fn strict_client() -> ClientWithMiddleware {
    ClientBuilder::new(reqwest::Client::new())
        .with(StrictOutgoingXidMiddleware::default())
        .build()
}

/// A service with a stock of 100 items.
struct Service {
    agent: RmAgent,
    url: String,
}

impl Service {
    async fn start(
        name: &str,
        coordinator: &str,
        folder: &Path,
        strict: bool,
    ) -> anyhow::Result<Self> {
        let database = format!("sqlite://{}?mode=rwc", folder.join(name).display());
        schema::create(&database).await?;
        let agent = RmAgent::builder(name)
            .coordinator(coordinator)
            .limits(AgentLimits {
                first_answer: SOON,
                ..AgentLimits::default()
            })
            .sqlite(name, &database);
        let agent = if strict {
            agent.require_transaction().start().await?
        } else {
            agent.start().await?
        };
        let pool = agent.sqlite_pool(name)?;
        sqlx::raw_sql("CREATE TABLE thing (id INTEGER PRIMARY KEY, count INTEGER NOT NULL); INSERT INTO thing VALUES (1, 100)")
            .execute(pool.plain())
            .await?;
        let app = if strict {
            strict_app()
        } else {
            app().layer(IncomingXidLayer)
        };
        let app = app.route("/forgotten", post(take)).with_state(pool);
        let listener = tokio::net::TcpListener::bind(SocketAddr::from(([127, 0, 0, 1], 0))).await?;
        let url = format!("http://{}", listener.local_addr()?);
        tokio::spawn(async move { axum::serve(listener, app).await });
        Ok(Self { agent, url })
    }

    async fn left(&self) -> anyhow::Result<i64> {
        let left = reqwest::get(format!("{}/left", self.url)).await?;
        Ok(left.error_for_status()?.text().await?.parse()?)
    }
}

/// The mistake that the front end makes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mistake {
    /// No mistake. The test still rolls the booking back at the end.
    None,
    StatusIgnored,
    Spawned,
    ClientWithoutLayer,
    RouteAfterLayer,
}

#[derive(Debug, thiserror::Error)]
enum TripError {
    #[error("the trip is off: {0}")]
    Off(&'static str),
    #[error(transparent)]
    Call(#[from] reqwest_middleware::Error),
    #[error(transparent)]
    Transaction(#[from] accede_tm_client::Error),
}

struct Front {
    transactions: TransactionClient,
    http: ClientWithMiddleware,
    rooms: Service,
    wallet: Service,
}

impl Front {
    async fn start(coordinator: &str, folder: &Path, strict: bool) -> anyhow::Result<Self> {
        let [rooms, wallet] = if strict {
            ["strict-rooms", "strict-wallet"]
        } else {
            ["rooms", "wallet"]
        };
        Ok(Self {
            transactions: TransactionClient::connect(coordinator).await?,
            http: strict_client(),
            rooms: Service::start(rooms, coordinator, folder, strict).await?,
            wallet: Service::start(wallet, coordinator, folder, strict).await?,
        })
    }

    async fn left(&self) -> anyhow::Result<[i64; 2]> {
        Ok([self.rooms.left().await?, self.wallet.left().await?])
    }

    async fn stop(self) {
        self.transactions.shutdown().await;
        self.rooms.agent.shutdown().await;
        self.wallet.agent.shutdown().await;
    }
}

/// Books one room and pays for it, atomically.
#[global_transaction(client = front.transactions, name = "trip")]
async fn trip(front: &Front, mistake: Mistake, xid: &mut Option<Xid>) -> Result<(), TripError> {
    *xid = current_xid();
    let post =
        |http: &ClientWithMiddleware, url: String, count: i64| http.post(url).json(&count).send();
    let pay = format!("{}/take", front.wallet.url);
    post(&front.http, format!("{}/take", front.rooms.url), 1).await?;
    match mistake {
        Mistake::None => {
            post(&front.http, pay, 10).await?;
        }
        Mistake::StatusIgnored => {
            post(&front.http, pay, 1_000).await?; // 409, and `Ok`
            return Ok(());
        }
        Mistake::Spawned => {
            let call = post(&front.http, pay, 10);
            let _ = tokio::spawn(call).await;
        }
        Mistake::ClientWithoutLayer => {
            let http = ClientBuilder::new(reqwest::Client::new()).build();
            post(&http, pay, 10).await?;
        }
        Mistake::RouteAfterLayer => {
            post(&front.http, format!("{}/forgotten", front.wallet.url), 10).await?;
        }
    }
    Err(TripError::Off("the weather is bad"))
}

const MISTAKES: [Mistake; 4] = [
    Mistake::StatusIgnored,
    Mistake::Spawned,
    Mistake::ClientWithoutLayer,
    Mistake::RouteAfterLayer,
];

#[tokio::test(flavor = "multi_thread")]
async fn mistakes_roll_back_but_an_unhooked_client_needs_a_strict_route() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let daemon = Daemon::start(&folder.path().join("data"), free_port()).await?;
    for strict in [true, false] {
        let front = Front::start(&daemon.url(), folder.path(), strict).await?;
        for mistake in [Mistake::None].into_iter().chain(MISTAKES) {
            let [rooms, money] = front.left().await?;
            let expected = match mistake {
                _ if strict => [rooms, money],
                // Only a strict route can tell this caller from one that has no transaction.
                Mistake::ClientWithoutLayer => [rooms, money - 10],
                _ => [rooms, money],
            };
            let mut xid = None;
            let ended = trip(&front, mistake, &mut xid).await;
            let outcome = front
                .transactions
                .outcome(xid.expect("the transaction began"))
                .await?;
            let what = format!("{expected:?} are left after {mistake:?}, strict: {strict}");
            let as_expected = async || (front.left().await.ok()? == expected).then_some(());
            eventually(&what, SOON, as_expected).await?;
            check(mistake, &ended, &outcome);
        }
        front.stop().await;
    }
    Ok(())
}

/// Checks the result that the front end gets, and the rollback reason that an operator sees.
fn check(mistake: Mistake, ended: &Result<(), TripError>, outcome: &Outcome) {
    let why = match outcome {
        Outcome::RolledBack(back) => back.detail.as_str(),
        _ => "",
    };
    if mistake != Mistake::StatusIgnored {
        assert!(matches!(ended, Err(TripError::Off(_))), "{ended:?}");
        assert_eq!(why, "the trip is off: the weather is bad");
    } else {
        let Err(TripError::Transaction(accede_tm_client::Error::Commit(error))) = ended else {
            panic!("{ended:?}");
        };
        assert!(matches!(error, CommitError::Doomed { .. }), "{error}");
        assert_eq!(why, "POST /take returned 409 Conflict");
    }
}

/// Every line of Rust in the guide must appear in this file or in the examples.
#[test]
fn guide_code_matches_the_sources() -> anyhow::Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let read = |file: &str| std::fs::read_to_string(root.join(file));
    let known = [
        "tests/system/tests/system/propagation.rs",
        "examples/shop/stock/src/main.rs",
        "examples/shop/api/src/home.rs",
    ];
    let known = known.map(read).into_iter().collect::<Result<String, _>>()?;
    let mut lines = 0;
    for block in read("docs/guides/propagation.md")?
        .split("```rust\n")
        .skip(1)
    {
        for line in block.split("```").next().unwrap_or_default().lines() {
            let is_there = known.lines().any(|known| known.trim() == line.trim());
            assert!(is_there, "{line}");
            lines += 1;
        }
    }
    assert!(lines > 3);
    Ok(())
}
