//! Tests `#[global_transaction]` and `retry` on real databases, with the default settings.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use accede_rm_agent::{
    AtPool, any::AtPool as AnyPool, idempotency::IdempotencyLayer, local,
    propagate::LocalIncomingXidLayer, retry,
};
use accede_testkit::{BoxError, TestService};
use accede_tm_client::{
    Error, Options, Propagation, TransactionClient, gateway::TransactionLayer, global_transaction,
};
use axum::{
    Router,
    body::Body,
    extract::{Path, State},
    http::{Request, StatusCode},
    routing::post,
};
use futures_util::future::join_all;
use sqlx::{PgPool, Postgres, query, query_scalar, raw_sql};
use tower::ServiceExt as _;

type Result<T = ()> = std::result::Result<T, BoxError>;

const TABLE: &str = "CREATE TABLE stock (id int PRIMARY KEY, n int, at timestamptz)";
const ADD: &str = "UPDATE stock SET n = n + 1, at = now() WHERE id = 1 AND n < 1000";
const COUNT: &str = "SELECT n FROM stock WHERE id = 1";

#[derive(Clone)]
struct Shop {
    client: TransactionClient,
    pool: AtPool,
}

async fn start() -> Result<(Shop, TestService<Postgres>)> {
    let pool = PgPool::connect(&accede_test_servers::postgres::database().await).await?;
    raw_sql(TABLE).execute(&pool).await?;
    let rows = "INSERT INTO stock SELECT id, 0 FROM generate_series(1, 100) id";
    raw_sql(rows).execute(&pool).await?;
    let service = TestService::start_with(&pool, |agent| agent.require_transaction()).await?;
    let (client, pool) = (service.client.clone(), service.pool.clone());
    Ok((Shop { client, pool }, service))
}

impl Shop {
    async fn add(&self) -> sqlx::Result<()> {
        let mut tx = self.pool.begin().await?;
        query(ADD).execute(&mut *tx).await?;
        tx.commit().await
    }

    async fn count(&self) -> sqlx::Result<i32> {
        query_scalar(COUNT).fetch_one(&self.pool).await
    }

    #[global_transaction(client = self.client)]
    async fn order(&self, is_declined: bool) -> sqlx::Result<()> {
        // The write does not build on this read, so another order's undo cannot make it stale.
        self.count().await?;
        retry(|| self.add()).await?;
        self.count().await?;
        if is_declined {
            Err(sqlx::Error::RowNotFound)
        } else {
            Ok(())
        }
    }
}

macro_rules! nested {
    ($last:ident) => {
        async fn $last(shop: &Shop) -> sqlx::Result<()> {
            shop.add().await
        }
    };
    ($outer:ident $inner:ident $($rest:ident)*) => {
        #[global_transaction(client = shop.client)]
        async fn $outer(shop: &Shop) -> sqlx::Result<()> {
            shop.add().await?;
            $inner(shop).await
        }
        nested!($inner $($rest)*);
    };
}

nested!(one two three four five six seven eight nine ten helper);

async fn send(app: &Router, path: String) -> Result<StatusCode> {
    let request = Request::post(&path).header("idempotency-key", &path);
    let response = tokio::spawn(app.clone().oneshot(request.body(Body::empty())?));
    Ok(response.await??.status())
}

#[tokio::test(flavor = "multi_thread")]
async fn ten_nested_functions_fit_on_the_default_stack_behind_all_layers() -> Result {
    #[global_transaction(client = shop.client)]
    async fn handler(State(shop): State<Shop>) -> std::result::Result<(), (StatusCode, String)> {
        let failed = |error: sqlx::Error| (StatusCode::CONFLICT, error.to_string());
        one(&shop).await.map_err(failed)
    }

    let (shop, service) = start().await?;
    let app = Router::new()
        .route("/", post(handler))
        .layer(IdempotencyLayer::new(shop.pool.clone()))
        .layer(LocalIncomingXidLayer)
        .with_state(shop.clone());
    assert_eq!(send(&app, "/".to_owned()).await?, StatusCode::OK);
    let gateway = TransactionLayer::new(shop.client.clone(), Options::new("gateway"));
    let app = app.layer(gateway.keys_without_database());
    assert_eq!(send(&app, "/?again".to_owned()).await?, StatusCode::OK);
    assert_eq!(shop.count().await?, 22);
    service.shutdown().await
}

#[tokio::test(flavor = "multi_thread")]
async fn public_futures_are_small() -> Result {
    let (shop, service) = start().await?;
    let Shop { client, pool } = &shop;
    let options = || Options::new("test");
    let large = || async {
        let large = [0_u8; 50_000];
        tokio::task::yield_now().await;
        Ok::<_, Error>(large.len())
    };
    let sizes = [
        ("the attribute", size_of_val(&one(&shop))),
        ("a local transaction", size_of_val(&shop.add())),
        ("retry", size_of_val(&retry(large))),
        (
            "run",
            size_of_val(&client.run(options(), Propagation::Required, large())),
        ),
        ("begin", size_of_val(&client.begin(options()))),
        (
            "commit",
            size_of_val(&client.begin(options()).await?.commit()),
        ),
        (
            "rollback",
            size_of_val(&client.begin(options()).await?.rollback("")),
        ),
        ("AtPool::acquire", size_of_val(&pool.acquire())),
        (
            "AtPool::run",
            size_of_val(&pool.run(|tx| Box::pin(query(ADD).execute(tx)))),
        ),
        ("AtPool::begin", size_of_val(&pool.begin())),
        ("raw", size_of_val(&pool.begin().await?.raw())),
        ("a savepoint", size_of_val(&pool.begin().await?.begin())),
        ("a local commit", size_of_val(&pool.begin().await?.commit())),
        ("XaPool::begin", size_of_val(&pool.xa().begin())),
    ];
    assert!(sizes.iter().all(|(_, bytes)| *bytes <= 4096), "{sizes:?}");
    service.shutdown().await
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_gets_every_good_order_past_the_declined_ones() -> Result {
    let (shop, service) = start().await?;
    let orders = join_all((0..100).map(|number| shop.order(number % 10 == 0))).await;
    let failed: Vec<_> = orders
        .iter()
        .filter_map(|order| order.as_ref().err())
        .collect();
    assert_eq!(failed.len(), 10, "{failed:?}");
    service.settle().await?;
    assert_eq!(shop.count().await?, 90);
    service.shutdown().await
}

/// Meets a serialization failure on the first two calls.
const CONFLICT: &str = "
CREATE SEQUENCE calls;
CREATE FUNCTION conflict() RETURNS void STABLE LANGUAGE plpgsql AS
  $$ BEGIN IF nextval('calls') % 3 <> 0 THEN RAISE serialization_failure; END IF; END $$";

#[tokio::test(flavor = "multi_thread")]
async fn conflicts_are_repeated_whatever_the_error_type_but_effects_never_are() -> Result {
    #[global_transaction(client = shop.client, retries = 2)]
    async fn order(shop: &Shop, mut note: String, attempts: &mut u32) -> anyhow::Result<String> {
        *attempts += 1;
        note.push('!');
        shop.add().await?;
        query("SELECT conflict()").execute(&shop.pool).await?;
        Ok(note)
    }

    let (shop, service) = start().await?;
    raw_sql(CONFLICT).execute(shop.pool.plain()).await?;
    let mut attempts = 0;
    assert_eq!(
        order(&shop, "done".to_owned(), &mut attempts).await?,
        "done!"
    );
    assert_eq!((attempts, shop.count().await?), (3, 1));

    let conflict = || async {
        let met = query("SELECT conflict()").execute(&shop.pool).await;
        met.map(drop).map_err(|_| StatusCode::CONFLICT)
    };
    assert_eq!(retry(conflict).await, Ok(()));
    let after_write = retry(|| async {
        shop.add().await.map_err(|_| StatusCode::GONE)?;
        conflict().await
    });
    assert_eq!(local(after_write).await, Err(StatusCode::CONFLICT));
    assert_eq!(shop.count().await?, 2);
    service.shutdown().await
}

#[tokio::test(flavor = "multi_thread")]
async fn function_that_is_dropped_at_any_await_is_decided_promptly() -> Result {
    #[global_transaction(client = shop.client, timeout = "1h")]
    async fn order(shop: &Shop, is_declined: bool) -> sqlx::Result<()> {
        shop.order(is_declined).await
    }

    let (shop, service) = start().await?;
    for is_declined in [false, true] {
        for polls in 1.. {
            let (mut order, mut left) = (Box::pin(order(&shop, is_declined)), polls);
            let has_ended = std::future::poll_fn(|context| {
                left -= 1;
                match order.as_mut().poll(context) {
                    poll if poll.is_pending() && left > 0 => std::task::Poll::Pending,
                    poll => poll.is_ready().into(),
                }
            });
            let has_ended = has_ended.await;
            drop(order);
            // The client's requests arrive in order, so the coordinator now knows the transaction.
            shop.client
                .begin(Options::new("later"))
                .await?
                .commit()
                .await?;
            service.settle().await?;
            if has_ended {
                break;
            }
        }
    }
    service.shutdown().await
}

#[tokio::test(flavor = "multi_thread")]
async fn idempotency_layer_leaves_connections_to_its_handlers() -> Result {
    #[global_transaction(client = shop.client)]
    async fn handler(
        State(shop): State<Shop>,
        Path(id): Path<i32>,
    ) -> std::result::Result<(), StatusCode> {
        let add = query("UPDATE stock SET n = n + 1 WHERE id = $1").bind(id);
        add.execute(&shop.pool)
            .await
            .map(drop)
            .map_err(|_| StatusCode::CONFLICT)
    }

    let (shop, service) = start().await?;
    let app = Router::new()
        .route("/{id}", post(handler))
        .layer(IdempotencyLayer::new(shop.pool.clone()))
        .with_state(shop);
    for status in join_all((1..=100).map(|id| send(&app, format!("/{id}")))).await {
        assert_eq!(status?, StatusCode::OK);
    }
    service.shutdown().await
}

#[tonic::async_trait]
trait Orders {
    async fn place(&self, note: String) -> std::result::Result<String, tonic::Status>;
}

#[tonic::async_trait]
impl Orders for Shop {
    #[global_transaction(client = self.client, retries = 1, key = note, request = note, database = self.pool)]
    async fn place(&self, note: String) -> std::result::Result<String, tonic::Status> {
        self.add()
            .await
            .map_err(|error| tonic::Status::internal(error.to_string()))?;
        Ok(note)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn attribute_works_under_async_trait() -> Result {
    let (shop, service) = start().await?;
    for _ in 0..2 {
        assert_eq!(shop.place("tea".to_owned()).await?, "tea");
    }
    let refused = shop.place(String::new()).await.expect_err("an empty key");
    assert_eq!(
        (refused.code(), shop.count().await?),
        (tonic::Code::InvalidArgument, 1)
    );
    service.shutdown().await
}

macro_rules! keys_on_each_database {
    ($($name:ident: $database:ty, $url:expr;)*) => {$(
        #[tokio::test(flavor = "multi_thread")]
        async fn $name() -> Result {
            #[global_transaction(client = client, key = key, request = request, database = pool)]
            async fn order(
                (client, pool): (&TransactionClient, &AnyPool<$database>),
                runs: &AtomicU32,
                key: Option<u32>,
                request: &str,
            ) -> std::result::Result<u32, Error> {
                Ok(runs.fetch_add(1, Relaxed))
            }

            let home = tempfile::tempdir()?;
            let url = $url;
            let url: String = url(home.path()).await;
            let (pool, runs) = (sqlx::Pool::<$database>::connect(&url).await?, AtomicU32::new(0));
            // The second coordinator knows no keys.
            for _ in 0..2 {
                let service = TestService::start(&pool).await?;
                let place = |key, request| order((&service.client, &service.pool), &runs, key, request);
                assert_eq!((place(Some(1), "tea").await?, place(Some(1), "tea").await?), (0, 0));
                let reused = place(Some(1), "coffee").await;
                assert!(matches!(reused, Err(Error::KeyReused { .. })), "{reused:?}");
                assert_ne!(place(None, "tea").await?, place(None, "tea").await?);
                let undone = service.rollback(place(Some(2), "tea")).await??;
                assert_ne!(service.rollback(place(Some(2), "tea")).await??, undone);
                service.shutdown().await?;
            }
            Ok(())
        }
    )*};
}

keys_on_each_database! {
    key_outlasts_the_coordinator_on_postgres: Postgres, |_| accede_test_servers::postgres::database();
    key_outlasts_the_coordinator_on_mariadb: sqlx::MySql, |_| accede_test_servers::mariadb::database();
    key_outlasts_the_coordinator_on_sqlite: sqlx::Sqlite,
        async |home: &std::path::Path| format!("sqlite://{}?mode=rwc", home.join("db").display());
}
