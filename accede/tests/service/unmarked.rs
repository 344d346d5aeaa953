//! What code without a context may do, before and after its process has had an XID.

use accede::{
    Accede, AtPool,
    agent::{process::describe_agent, suspend},
    job,
    message::{Message, Publish as _},
    propagate::CONTEXT_HEADER,
    schema, transaction,
};
use anyhow::{Result, bail};
use axum::{
    Router,
    extract::{Path, State},
    http::HeaderMap,
    routing::any,
};
use tokio::net::TcpListener;

use crate::{
    process::run_alone,
    support::{Coordinator, book, fresh_database, insert, is_refused_write, nowhere, rooms},
};

const WARNING: &str = "will be refused once this process";

/// Starts a service whose coordinator is in the environment.
async fn start() -> Result<Accede> {
    tracing_subscriber::fmt().init();
    let url = fresh_database().await?;
    schema::create(&url).await?;
    Ok(Accede::builder("hotel").postgres(url).start().await?)
}

fn assert_refusals_reported(count: u64) {
    let report = describe_agent("hotel", None);
    let mut fields = report.to_str().expect("ASCII").split('&');
    let expected = format!("refused_writes={count}");
    assert!(fields.any(|field| field == expected), "{report:?}");
}

/// Whether a task from `tokio::spawn` may insert this room.
async fn spawned_insert(pool: &AtPool, room: &str) -> bool {
    let (pool, room) = (pool.clone(), room.to_owned());
    let task = tokio::spawn(async move { insert(&pool, &room).await });
    let inserted = task.await.expect("no panic");
    inserted
        .inspect_err(|error| assert!(is_refused_write(error), "{error}"))
        .is_ok()
}

/// Serves `/ROOM`, which inserts that room in a spawned task, and `/strict`, which inserts in its
/// handler. Both respond with whether they could. `/echo` responds with whether its caller is lost.
async fn serve(accede: &Accede) -> Result<String> {
    let spawn = |State(pool): State<AtPool>, Path(room): Path<String>| async move {
        spawned_insert(&pool, &room).await.to_string()
    };
    let strict = |State(pool): State<AtPool>| async move {
        insert(&pool, "strict").await.is_ok().to_string()
    };
    let echo = |headers: HeaderMap| async move { headers.contains_key(CONTEXT_HEADER).to_string() };
    let routes = Router::new()
        .route("/{room}", any(spawn))
        .route("/echo", any(echo))
        .layer(accede.layer())
        .route("/strict", any(strict).layer(accede.strict()))
        .with_state(accede.pool());
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}", listener.local_addr()?);
    tokio::spawn(axum::serve(listener, routes).into_future());
    Ok(url)
}

#[tokio::test]
async fn script_needs_neither_a_mark_nor_a_coordinator() -> Result<()> {
    let printed = run_alone("unmarked::script", &nowhere()).await?;
    assert!(!printed.contains(WARNING), "{printed}");
    Ok(())
}

#[tokio::test]
#[ignore = "another test runs it"]
async fn script() -> Result<()> {
    let pool = start().await?.pool();
    insert(&pool, "old").await?;
    suspend(insert(&pool, "older")).await?;
    sqlx::raw_sql("TRUNCATE booking").execute(&pool).await?;
    assert!(spawned_insert(&pool, "sea").await);
    let mut tx = pool.begin().await?;
    tx.publish(Message::json("seeded", &1)?).await?;
    tx.commit().await?;
    assert_eq!(rooms(&pool).await?, ["sea"]);
    assert_refusals_reported(0);
    Ok(())
}

#[tokio::test]
async fn server_warns_once_and_refuses_from_its_first_xid_on() -> Result<()> {
    let coordinator = Coordinator::start().await?;
    let printed = run_alone("unmarked::server", &coordinator.url()).await?;
    assert_eq!(printed.matches(WARNING).count(), 1, "{printed}");
    Ok(())
}

#[transaction]
async fn run_job_and_fail(pool: &AtPool) -> Result<()> {
    job(insert(pool, "undone")).await?;
    bail!("the order is declined")
}

#[tokio::test]
#[ignore = "another test runs it"]
async fn server() -> Result<()> {
    let accede = start().await?;
    let (pool, url) = (accede.pool(), serve(&accede).await?);
    let http = accede.http(reqwest::Client::builder().no_proxy().build()?);
    let post = |path: &str| http.post(format!("{url}/{path}"));
    assert_eq!(post("echo").send().await?.text().await?, "false");
    let strict = http.get(format!("{url}/strict")).send().await?;
    assert_eq!(strict.text().await?, "false");
    // A caller that has lost its XID cannot write through a task, and does not affect later requests.
    let lost = post("lost").header(CONTEXT_HEADER, "none").send().await?;
    assert_eq!(lost.text().await?, "false");
    for room in ["a", "b"] {
        assert_eq!(post(room).send().await?.text().await?, "true");
    }

    book(&pool, "c").await?;
    assert_eq!(post("echo").send().await?.text().await?, "true");
    assert!(!spawned_insert(&pool, "late").await);
    job(insert(&pool, "d")).await?;
    assert!(run_job_and_fail(&pool).await.is_err());
    assert_eq!(rooms(&pool).await?, ["a", "b", "c", "d"]);
    assert_refusals_reported(3);
    Ok(())
}
