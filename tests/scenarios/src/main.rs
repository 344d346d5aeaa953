//! The Rust service that plays the scenarios of `clients/testing/scenarios`, whose README describes
//! its settings, routes and steps.

mod actions;
mod calls;
mod errors;
mod grpc;
mod messages;
mod provider;
mod routes;
mod saga;
mod service;
mod steps;

use std::{env, net::Ipv4Addr, sync::Arc};

use accede_rm_agent::RmAgent;
use accede_tm_client::TransactionClient;
use anyhow::{Context as _, Result};
use tokio::net::TcpListener;

use crate::{
    actions::Actions, calls::Calls, messages::Inbox, provider::Provider, saga::Bookings,
    service::Service,
};

fn setting(name: &str) -> Result<String> {
    env::var(name).with_context(|| format!("{name} must be set"))
}

async fn listen(port: &str) -> Result<TcpListener> {
    Ok(TcpListener::bind((Ipv4Addr::LOCALHOST, setting(port)?.parse()?)).await?)
}

#[tokio::main]
async fn main() -> Result<()> {
    tracing_subscriber::fmt().with_ansi(false).init();
    let (coordinator, url) = (setting("ACCEDE_COORDINATOR")?, setting("DATABASE_URL")?);
    // A proxy in front of the same database gives it this name too.
    let (_, database) = url.rsplit_once('/').context("the URL has no database")?;

    let provider = Provider::new(setting("PROVIDER_URL")?);
    let actions = Actions::new(&provider);
    let inbox = Arc::new(Inbox::new(&provider));
    let agent = RmAgent::builder("scenarios")
        .coordinator(&coordinator)
        .postgres(database, &url)
        .require_transaction()
        .tcc_unfenced(&actions.pay)
        .tcc_unfenced(&actions.book)
        .saga_step(database, &Bookings::book_step(&Bookings::new(&provider)))
        .subscriber(database, &Inbox::save_subscriber(&inbox))
        .subscriber(database, &Inbox::play_subscriber(&inbox))
        .start()
        .await?;
    let service = Arc::new(Service {
        client: TransactionClient::connect(coordinator).await?,
        pool: agent.postgres_pool(database)?,
        calls: Calls::new(),
        actions,
    });
    inbox.open(&service);

    // The runner takes an answer from the HTTP port to mean that both ports listen.
    let (grpc, http) = (listen("GRPC_PORT").await?, listen("PORT").await?);
    tokio::select! {
        ended = grpc::serve(grpc, Arc::clone(&service)) => ended,
        ended = axum::serve(http, routes::all(service)) => Ok(ended?),
    }
}
