//! Measures service discovery: the processes of one service start together, and each watches for
//! all the others.

use std::time::Duration;

use accede_tm_client::TransactionClient;
use anyhow::{Context as _, Result};
use futures_util::future::{join_all, try_join_all};
use tokio::time::timeout;

use super::Variant;
use crate::clock;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Starts the processes and waits until each has discovered all the others. Returns processes per
/// second.
async fn start(coordinator: String, processes: u32) -> Result<f64> {
    let (service, began) = (format!("{:x}", rand::random::<u64>()), clock::now());
    let process = async |number| {
        let client = TransactionClient::builder(&coordinator)
            .endpoint(&service, format!("http://stock-{number}:8001"))
            .build()?;
        let mut known = client.service(&service)?.endpoints();
        known
            .wait_for(|all| all.len() == processes as usize)
            .await?;
        anyhow::Ok(client)
    };
    let clients = timeout(TIMEOUT, try_join_all((0..processes).map(process)))
        .await
        .with_context(|| {
            format!("the processes did not discover each other within {TIMEOUT:?}")
        })??;
    let took = clock::now() - began;
    join_all(clients.iter().map(TransactionClient::shutdown)).await;
    Ok(f64::from(processes) / took.as_secs_f64())
}

pub(super) fn variants(coordinator: &str) -> Vec<Variant> {
    let coordinator = coordinator.to_owned();
    let measure = move |processes| Box::pin(start(coordinator.clone(), processes)) as _;
    vec![("all learn of all", Box::new(measure))]
}
