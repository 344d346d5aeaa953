//! Checks that services announce their addresses and that clients track the changes.

use std::collections::BTreeSet;

use accede_proto::v1::{GetStatusRequest, operator_client::OperatorClient};
use accede_rm_agent::RmAgent;
use accede_tests::daemon::free_port;
use accede_tm_client::{Service, TransactionClient};
use anyhow::Result;
use tokio::time::timeout;

use super::{Fixture, SOON};

fn announce(fixture: &Fixture, endpoint: &str) -> Result<TransactionClient> {
    Ok(TransactionClient::builder(fixture.daemon.url())
        .endpoint("stock", endpoint)
        .build()?)
}

async fn until_listed(service: &Service, endpoints: &[&str]) -> Result<()> {
    let mut list = service.endpoints();
    let is = |list: &Vec<String>| {
        list.len() == endpoints.len() && list.iter().all(|one| endpoints.contains(&one.as_str()))
    };
    Ok(timeout(SOON, list.wait_for(is)).await?.map(drop)?)
}

#[tokio::test(flavor = "multi_thread")]
async fn endpoint_list_tracks_processes_and_never_becomes_empty() -> Result<()> {
    let [a, b, c] = [1, 2, 3].map(|port| format!("http://127.0.0.1:{port}"));
    let fixture = Fixture::new().await?;
    let stock = fixture.client.service("stock")?;
    let first = announce(&fixture, &a)?;
    let database = format!("sqlite://{}/db?mode=rwc", fixture.folder.path().display());
    accede_rm_agent::schema::create(&database).await?;
    let second = RmAgent::builder("stock")
        .coordinator(fixture.daemon.url())
        .endpoint(&b);
    let second = second.sqlite("db", &database).start().await?;
    until_listed(&stock, &[&a, &b]).await?;
    let picked = BTreeSet::from([stock.pick().await?, stock.pick().await?]);
    assert_eq!(picked.len(), 2);

    let fixture = fixture.crash().await?;
    for endpoint in [&a, &b] {
        fixture.until_says("service list stock", endpoint).await?;
    }
    first.shutdown().await;
    until_listed(&stock, &[&b]).await?;
    second.shutdown().await;
    fixture.until_says("service list", "No process").await?;
    assert_eq!(stock.pick().await?, b);
    let _third = announce(&fixture, &c)?;
    until_listed(&stock, &[&c]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn channel_skips_an_endpoint_that_is_down() -> Result<()> {
    // The test needs any two gRPC servers as endpoints, so it uses two daemons.
    let (fixture, other) = (Fixture::new().await?, Fixture::new().await?);
    let urls = [
        fixture.daemon.url(),
        other.daemon.url(),
        format!("http://127.0.0.1:{}", free_port()),
    ];
    let _announced = urls.each_ref().map(|url| announce(&fixture, url));
    let stock = fixture.client.service("stock")?;
    until_listed(&stock, &urls.each_ref().map(String::as_str)).await?;
    let mut caller = OperatorClient::new(stock.channel());
    let mut answered = BTreeSet::new();
    for _ in 0..6 {
        answered.insert(
            caller
                .get_status(GetStatusRequest {})
                .await?
                .into_inner()
                .cluster_id,
        );
    }
    assert_eq!(answered.len(), 2);
    Ok(())
}

#[tokio::test]
async fn an_endpoint_must_be_a_url_that_others_can_call() -> Result<()> {
    for endpoint in [
        "",
        "stock-1:8001",
        "http://0.0.0.0:8001",
        "http://[::]:8001",
    ] {
        let built = TransactionClient::builder("http://127.0.0.1:1")
            .endpoint("stock", endpoint)
            .build();
        assert!(built.is_err(), "{endpoint:?}");
    }
    Ok(())
}
