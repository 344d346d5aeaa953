//! Checks that a request with an `Idempotency-Key` takes effect once, in axum and in tonic.

use accede_proto::v1::{
    StepCall, StepResult,
    saga_step_client::SagaStepClient,
    saga_step_server::{SagaStep, SagaStepServer},
};
use accede_proto::{PROOF_HEADER, XID_HEADER};
use accede_rm_agent::{
    idempotency::{IdempotencyLayer, Once},
    propagate::IncomingXidLayer,
};
use accede_test_servers::mariadb;
use accede_tests::order;
use accede_tm_client::{Options, TransactionClient};
use axum::{Extension, Router, http::StatusCode, routing::post};
use tokio::task::JoinSet;
use tonic::{Code, Request, Response, Status, service::Routes};
use tower_layer::Layer as _;

use super::*;

const COUNTER: &str = "CREATE TABLE counter (id bigint PRIMARY KEY, n bigint NOT NULL); INSERT INTO counter VALUES (1, 0)";

/// A service that counts its orders and responds with the count. The request body can select
/// another status, a hang or a huge response.
macro_rules! shop {
    ($database:ty, $pool:expr) => {{
        async fn order(
            Extension(once): Extension<Once<$database>>,
            body: String,
        ) -> impl axum::response::IntoResponse {
            let mut tx = once.transaction().await.expect("a connection");
            let more = sqlx::query("UPDATE counter SET n = n + 1 WHERE id = 1");
            more.execute(&mut *tx).await.expect("counted");
            let count = sqlx::query_scalar("SELECT n FROM counter");
            let count: i64 = count.fetch_one(&mut *tx).await.expect("read");
            let text = match &*body {
                "hang" => std::future::pending().await,
                "huge" => "x".repeat(5 << 20),
                _ => count.to_string(),
            };
            (
                body.parse().unwrap_or(StatusCode::CREATED),
                [("location", "/orders")],
                text,
            )
        }
        let form = async |Extension(once): Extension<Once<$database>>| {
            once.token().await.expect("a token")
        };
        sqlx::raw_sql(COUNTER).execute($pool.plain()).await?;
        let layer = IdempotencyLayer::new($pool);
        let by_user = layer
            .clone()
            .caller(|request| format!("{:?}", request.headers.get("user")));
        let routes = Router::new()
            .route("/a", post(order).layer(layer.clone()))
            .route("/b", post(order).layer(layer.clone().require_key()))
            .route("/user", post(order).layer(by_user))
            .route("/form", post(order).get(form).layer(layer.require_token()));
        Client(serve(routes.layer(IncomingXidLayer)).await?)
    }};
}

#[derive(Clone)]
struct Client(String);

type Headers<'a> = &'a [(&'a str, &'a str)];
const KEY: &str = "Idempotency-Key";

impl Client {
    /// Returns the count after a success, with a star if the response was replayed. Otherwise
    /// returns the status.
    async fn post(&self, path: &str, headers: Headers<'_>, body: &str) -> String {
        let client = reqwest::Client::builder().redirect(reqwest::redirect::Policy::none());
        let request = client
            .build()
            .expect("a client")
            .post(format!("http://{}{path}", self.0))
            .body(body.to_owned());
        let request = headers.iter().fold(request, |request, (name, value)| {
            request.header(*name, *value)
        });
        let response = request.send().await.expect("an answer");
        if response.status() != StatusCode::CREATED {
            return response.status().as_str().to_owned();
        }
        assert_eq!(response.headers()["location"], "/orders");
        let star = if response.headers().contains_key("idempotent-replayed") {
            "*"
        } else {
            ""
        };
        response.text().await.expect("a body") + star
    }

    async fn repeats(&self) -> Result<()> {
        let token = reqwest::get(format!("http://{}/form", self.0))
            .await?
            .text()
            .await?;
        let (form, long) = (format!("/form?idempotency-key={token}"), "k".repeat(256));
        let stories: &[(&str, Headers<'_>, &str, &str)] = &[
            ("/a", &[(KEY, "it's")], "tea", "1"),
            ("/a", &[(KEY, "\"it's\"")], "tea", "1*"),
            ("/a", &[(KEY, "it's")], "cups", "422"),
            ("/b", &[(KEY, "it's")], "tea", "422"),
            (
                "/a",
                &[(KEY, "it's"), ("authorization", "eve")],
                "tea",
                "422",
            ),
            // Failures change nothing, and are not remembered.
            ("/a", &[(KEY, "2")], "500", "500"),
            ("/a", &[(KEY, "2")], "403", "403"),
            ("/a", &[(KEY, "2")], "307", "307"),
            ("/a", &[(KEY, "2")], "308", "308"),
            ("/a", &[(KEY, "2")], "huge", "500"),
            ("/a", &[(KEY, "2")], "tea", "2"),
            ("/a", &[], "tea", "3"),
            ("/b", &[], "tea", "400"),
            ("/a", &[(KEY, "")], "tea", "400"),
            ("/a", &[(KEY, &long)], "tea", "400"),
            ("/a", &[(KEY, "x"), (KEY, "y")], "tea", "400"),
            ("/user", &[(KEY, "1"), ("user", "ann")], "tea", "4"),
            ("/user", &[(KEY, "1"), ("user", "bob")], "tea", "5"),
            (
                "/user",
                &[(KEY, "1"), ("user", "ann"), ("authorization", "renewed")],
                "tea",
                "4*",
            ),
            (&form, &[], "tea", "6"),
            (&form, &[], "tea", "6*"),
            ("/form", &[(KEY, &token.replace('-', ""))], "tea", "400"),
            (
                "/form",
                &[(KEY, "7c9e6679-7425-40de-944b-e07fc1f90ae7")],
                "tea",
                "400",
            ),
        ];
        for (path, headers, body, expected) in stories {
            assert_eq!(
                self.post(path, headers, body).await,
                *expected,
                "{path} {headers:?} {body}"
            );
        }
        Ok(())
    }

    async fn races(&self, f: &Fixture) -> Result<()> {
        // A caller that disconnects leaves its key free.
        let gone = tokio::time::timeout(
            Duration::from_millis(200),
            self.post("/a", &[(KEY, "gone")], "hang"),
        );
        assert!(gone.await.is_err());
        assert_eq!(self.post("/a", &[(KEY, "gone")], "tea").await, "7");
        let clicks = std::iter::repeat_n(self.clone(), 20);
        let clicks: JoinSet<_> = clicks
            .map(async |client| client.post("/a", &[(KEY, "click")], "tea").await)
            .collect();
        let mut answers = clicks.join_all().await;
        answers.sort();
        assert!(
            answers[0] == "8" && answers[1..] == ["8*"; 19],
            "{answers:?}"
        );
        // In a global transaction, a rollback removes the stored idempotency key along with the
        // work.
        let transactions = TransactionClient::connect(&f.daemon.url()).await?;
        for (commits, expected) in [(false, "9"), (true, "9"), (true, "9*")] {
            let global = transactions.begin(Options::new("order")).await?;
            let mut own = Default::default();
            accede_link::propagate::write(&mut own, Some(global.context()));
            let headers = [
                (KEY, "global"),
                (XID_HEADER, own[XID_HEADER].to_str()?),
                (PROOF_HEADER, own[PROOF_HEADER].to_str()?),
            ];
            assert_eq!(self.post("/a", &headers, "tea").await, expected);
            order::end(&transactions, global, commits, SOON).await?;
            let ended = async || {
                (!f.accede("tx list --json").await.ok()?.contains("rolling")).then_some(())
            };
            eventually("the rollback finishes", SOON, ended).await?;
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_axum_request_takes_effect_once_on_each_database() -> Result<()> {
    let f = Fixture::new("").await?;
    let (maria, lite) = (
        mariadb::database().await,
        format!("sqlite://{}", f.folder.path().join("db").display()),
    );
    schema::create(&maria).await?;
    schema::create(&lite).await?;
    let agent = f
        .agent()
        .postgres("p", &f.url)
        .mariadb("m", &maria)
        .sqlite("s", &lite)
        .require_transaction()
        .start()
        .await?;
    for client in [
        shop!(sqlx::Postgres, agent.postgres_pool("p")?),
        shop!(sqlx::MySql, agent.mariadb_pool("m")?),
        shop!(sqlx::Sqlite, agent.sqlite_pool("s")?),
    ] {
        client.repeats().await?;
        client.races(&f).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn grpc_web_trailer_decides_whether_the_request_commits() -> Result<()> {
    const KIND: (&str, &str) = ("content-type", "application/grpc-web+proto");
    let f = Fixture::new("").await?;
    let agent = f.agent().postgres("db", &f.url).start().await?;
    let answer = async |Extension(once): Extension<Once>, status: String| {
        let mut tx = once.transaction().await.expect("a connection");
        record(&mut *tx, &status).await.expect("written");
        (
            [KIND],
            [b"\x80\0\0\0\x0dgrpc-status:", status.as_bytes()].concat(),
        )
    };
    let layer = IdempotencyLayer::new(agent.postgres_pool("db")?);
    let address = serve(Router::new().route("/", post(answer).layer(layer))).await?;
    for status in ["9", "", "0", "0"] {
        let request = reqwest::Client::new().post(format!("http://{address}"));
        request
            .header(KIND.0, KIND.1)
            .header(KEY, "1")
            .body(status)
            .send()
            .await?;
    }
    assert_eq!(f.recorded().await?, ["0"]);
    Ok(())
}

/// A stand-in for an arbitrary gRPC service.
struct Echo;

#[tonic::async_trait]
impl SagaStep for Echo {
    async fn run(&self, request: Request<StepCall>) -> Result<Response<StepResult>, Status> {
        let once: &Once = request.extensions().get().expect("the layer is there");
        let word = &request.get_ref().step;
        record(&mut *once.transaction().await.expect("a connection"), word)
            .await
            .expect("written");
        match &**word {
            "no" => Err(Status::not_found("no")),
            _ => Ok(Response::new(StepResult {
                result: word.clone().into(),
            })),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_tonic_request_takes_effect_once() -> Result<()> {
    let f = Fixture::new("").await?;
    let agent = f.agent().postgres("db", &f.url).start().await?;
    let service =
        IdempotencyLayer::new(agent.postgres_pool("db")?).layer(SagaStepServer::new(Echo));
    let address = serve(Routes::new(service).into_axum_router()).await?;
    let mut client = SagaStepClient::connect(format!("http://{address}")).await?;
    for (word, expected) in [
        ("no", Err(Code::NotFound)),
        ("tea", Ok("tea")),
        ("tea", Ok("tea")),
        ("cups", Err(Code::FailedPrecondition)),
    ] {
        let mut request = Request::new(StepCall {
            step: word.to_owned(),
            ..StepCall::default()
        });
        request
            .metadata_mut()
            .insert("idempotency-key", "1".parse()?);
        let answer = client
            .run(request)
            .await
            .map(|answer| answer.into_inner().result);
        assert_eq!(
            answer.map_err(|status| status.code()),
            expected.map(Into::into)
        );
    }
    assert_eq!(f.recorded().await?, ["tea"]);
    Ok(())
}
