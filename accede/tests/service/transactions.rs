//! The attribute in `main`, in workers, and behind the layers of axum and actix-web.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use accede::{Accede, AtPool, Error, HttpClient, client::current_xid, transaction};
use anyhow::Result;
use axum::{Router, extract::State, http::StatusCode, routing::post};
use tokio::net::TcpListener;

use crate::support::{
    Coordinator, book, commit_and_roll_back, fresh_database, insert, is_refused_write, rooms,
};

async fn serve(routes: Router) -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}", listener.local_addr()?);
    tokio::spawn(axum::serve(listener, routes).into_future());
    Ok(url)
}

async fn add(State(pool): State<AtPool>, room: String) -> Result<(), Error> {
    Ok(insert(&pool, &room).await?)
}

#[transaction]
async fn book_in_both(
    State((pool, http, hotel)): State<(AtPool, HttpClient, String)>,
    room: String,
) -> axum::response::Result<()> {
    insert(&pool, &room).await.map_err(Error::from)?;
    let call = http.post(format!("{hotel}/internal")).body(room.clone());
    call.send().await.map_err(|_| StatusCode::BAD_GATEWAY)?;
    match room.as_str() {
        "tower" => Err(StatusCode::CONFLICT.into()),
        _ => Ok(()),
    }
}

async fn post_to(url: String, room: &'static str) -> Result<StatusCode> {
    let call = reqwest::Client::new().post(url).body(room);
    Ok(call.send().await?.status())
}

#[tokio::test(flavor = "multi_thread")]
async fn axum_handler_commits_or_rolls_back_in_two_services() -> Result<()> {
    let coordinator = Coordinator::start().await?;
    let hotel = coordinator.service("hotel").await?;
    let internal = Router::new().route("/internal", post(add));
    let routes = internal.layer(hotel.strict()).layer(hotel.layer());
    let hotel_url = serve(routes.with_state(hotel.pool())).await?;
    let agency = coordinator.service("agency").await?;
    let state = (
        agency.pool(),
        agency.http(reqwest::Client::new()),
        hotel_url,
    );
    let routes = Router::new().route("/book", post(book_in_both));
    let url = serve(routes.layer(agency.layer()).with_state(state)).await?;

    assert_eq!(post_to(format!("{url}/book"), "sea").await?, 200);
    assert_eq!(post_to(format!("{url}/book"), "tower").await?, 409);
    assert_eq!(rooms(&agency.pool()).await?, ["sea"]);
    assert_eq!(rooms(&hotel.pool()).await?, ["sea"]);
    Ok(())
}

#[tokio::test]
async fn ordinary_writes_run_in_public_routes_and_workers_but_nowhere_else() -> Result<()> {
    let coordinator = Coordinator::start().await?;
    let accede = coordinator.service("hotel").await?;
    let internal = Router::new().route("/internal", post(add));
    let public = Router::new().route("/public", post(add));
    let routes = public.merge(internal.layer(accede.strict()));
    let url = serve(routes.layer(accede.layer()).with_state(accede.pool())).await?;

    assert_eq!(post_to(format!("{url}/public"), "public").await?, 200);
    assert_eq!(post_to(format!("{url}/internal"), "internal").await?, 400);
    let pool = accede.pool();
    accede
        .spawn(async move { insert(&pool, "worker").await })
        .await??;
    let lost = insert(&accede.pool(), "lost").await.expect_err("no mark");
    assert!(is_refused_write(&lost), "{lost}");
    assert_eq!(rooms(&accede.pool()).await?, ["public", "worker"]);
    Ok(())
}

#[tokio::test]
async fn worker_begins_transactions_after_the_handle_is_dropped() -> Result<()> {
    let coordinator = Coordinator::start().await?;
    let accede = coordinator.service("hotel").await?;
    let pool = accede.pool();
    let worker = accede.spawn(async move { commit_and_roll_back(&pool).await });
    drop(accede);
    worker.await?
}

#[tokio::test]
async fn service_without_a_database_begins_transactions_that_its_workers_do_not_join() -> Result<()>
{
    #[transaction(name = "front", timeout = "30s")]
    async fn spawn_worker(accede: &Accede<()>) -> Result<()> {
        assert!(current_xid().is_some());
        assert_eq!(accede.spawn(async { current_xid() }).await?, None);
        Ok(())
    }
    let coordinator = Coordinator::start().await?;
    let builder = Accede::builder("front").coordinator(coordinator.url());
    let accede = builder.start().await?;
    assert!(matches!(accede.agent(), Err(Error::NoAgent)));
    spawn_worker(&accede).await
}

#[tokio::test]
async fn function_with_retries_runs_again_after_a_conflict() -> Result<()> {
    const CONFLICT: &str = "INSERT INTO booking VALUES ((SELECT conflict()))";
    #[transaction(retries = 1)]
    async fn book_at_second_attempt(pool: AtPool, attempts: &AtomicU32) -> Result<(), Error> {
        let attempt = attempts.fetch_add(1, Relaxed);
        insert(&pool, &format!("attempt {attempt}")).await?;
        if attempt == 0 {
            let mut tx = pool.begin().await?;
            let error = sqlx::query(CONFLICT).execute(&mut *tx).await;
            let error = Error::from(error.expect_err("it raises an error"));
            assert!(error.is_conflict(), "{error}");
            return Err(error);
        }
        Ok(())
    }
    let coordinator = Coordinator::start().await?;
    let pool = coordinator.service("hotel").await?.pool();
    let function = "CREATE FUNCTION conflict() RETURNS text STABLE LANGUAGE plpgsql \
                    AS $$ BEGIN RAISE serialization_failure; END $$";
    sqlx::raw_sql(function).execute(pool.plain()).await?;
    book_at_second_attempt(pool.clone(), &AtomicU32::new(0)).await?;
    assert_eq!(rooms(&pool).await?, ["attempt 1"]);
    Ok(())
}

#[tokio::test]
async fn function_with_a_key_runs_once() -> Result<()> {
    #[transaction(key = room, request = room, database = pool)]
    async fn book_once(pool: &AtPool, room: &str) -> Result<(), Error> {
        Ok(insert(pool, room).await?)
    }
    let coordinator = Coordinator::start().await?;
    let pool = coordinator.service("hotel").await?.pool();
    book_once(&pool, "sea").await?;
    Ok(book_once(&pool, "sea").await?)
}

#[tokio::test]
async fn actix_worker_finds_the_instance_of_its_test() -> Result<()> {
    use actix_web::{App, HttpServer, error::ErrorConflict, web};

    async fn handle(pool: web::Data<AtPool>, room: String) -> actix_web::Result<&'static str> {
        book(&pool, &room).await.map_err(ErrorConflict)?;
        Ok("booked")
    }
    let coordinator = Coordinator::start().await?;
    let builder = Accede::builder("hotel").postgres(fresh_database().await?);
    let accede = builder
        .coordinator(coordinator.url())
        .for_test()
        .start()
        .await?;
    let pool = accede.pool();
    let server = HttpServer::new(move || {
        let internal = web::scope("/internal").wrap(accede.actix_strict());
        App::new()
            .app_data(web::Data::new(accede.pool()))
            .route("/book", web::post().to(handle))
            .service(internal.route("", web::post().to(handle)))
            .wrap(accede.actix())
    });
    let server = server.workers(1).disable_signals().bind("127.0.0.1:0")?;
    let url = format!("http://{}", server.addrs()[0]);
    let server = server.run();
    let control = server.handle();
    tokio::spawn(server);

    assert_eq!(post_to(format!("{url}/book"), "sea").await?, 200);
    assert_eq!(post_to(format!("{url}/book"), "tower").await?, 409);
    assert_eq!(post_to(format!("{url}/internal"), "attic").await?, 400);
    assert_eq!(rooms(&pool).await?, ["sea"]);
    control.stop(false).await;
    Ok(())
}
