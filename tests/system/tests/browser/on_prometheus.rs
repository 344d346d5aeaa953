//! Checks that a real Prometheus scrapes the daemon and a proxy, loads the alert rules, and
//! evaluates every dashboard query.

use std::{fs, process::Stdio};

use accede_server::{ALERTS, HISTOGRAMS};
use accede_tests::daemon::free_port;
use anyhow::{Result, ensure};
use reqwest::Url;
use serde_json::{Value, json};
use tokio::process::Command;

use crate::{proxy::Proxy, shop::Shop, until};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

#[tokio::test(flavor = "multi_thread")]
async fn every_alert_and_dashboard_query_returns_data() -> Result<()> {
    let (shop, port) = (Shop::open(&[]).await?, free_port().to_string());
    let mut proxy = Proxy::start(&shop, &[]).await?;
    let mut held = Proxy::start(&shop, &["--mode=held", "--max-held-sessions=1"]).await?;
    let config = json!({
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
        "rule_files": [format!("{ROOT}/docs/operations/alerts.yml")],
        "scrape_configs": [
            {"job_name": "accede", "static_configs": [{"targets": [shop.url.strip_prefix("http://")]}]},
            {"job_name": "proxy", "static_configs": [{"targets": [proxy.http.to_string()]}]},
            {"job_name": "held", "static_configs": [{"targets": [held.http.to_string()]}]},
        ],
    });
    let data = tempfile::tempdir()?;
    fs::write(data.path().join("prometheus.yml"), config.to_string())?;
    let mut command = Command::new(accede_test_servers::launch::script("broker-server"));
    command
        .args(["run", "prometheus"])
        .arg(data.path())
        .arg(&port);
    let _prometheus = command.stdout(Stdio::null()).kill_on_drop(true).spawn()?;
    let ask = async |what: &str, query: &str| {
        let url = Url::parse_with_params(
            &format!("http://127.0.0.1:{port}/api/v1/{what}"),
            [("query", query)],
        )?;
        anyhow::Ok(reqwest::get(url).await?.json::<Value>().await?)
    };
    let finds = async |query: &str| {
        until(async || {
            let answer = ask("query", query).await?;
            ensure!(answer["data"]["result"][0].is_object(), "{query}: {answer}");
            Ok(())
        })
        .await
    };
    shop.publish("nobody.listens", "1").await?;
    finds("accede_leader == 1").await?;
    shop.stuck("refund").await?;
    for name in HISTOGRAMS.iter().map(|histogram| histogram.name) {
        finds(&format!(
            "histogram_quantile(0.5, rate({name}_bucket[5m])) < 60"
        ))
        .await?;
    }
    finds(r#"ALERTS{alertname="AccedeStuck", alertstate="firing"} and on () count(ALERTS{alertstate="firing"}) == 1"#).await?;

    finds(r#"accede_proxy_ready == 1 unless on () ALERTS{job="proxy"}"#).await?;
    proxy.fail_an_undo_and_a_commit(&shop).await?;
    finds(r#"ALERTS{alertname="AccedeProxyStuckOrders", alertstate="firing"}"#).await?;
    finds(r#"ALERTS{alertname="AccedeProxyRefusesCommits"}"#).await?;
    finds(r#"accede_proxy_ready{job="held"} == 1 unless on () ALERTS{job="held"}"#).await?;
    held.write(&shop).await?;
    finds(r#"ALERTS{alertname="AccedeProxyHeldSessionsFull"}"#).await?;
    held.lose_the_held_session().await?;
    finds(r#"ALERTS{alertname="AccedeProxyHeldSessionsFail"}"#).await?;

    let dashboard: Value =
        serde_json::from_slice(&fs::read(format!("{ROOT}/docs/operations/grafana.json"))?)?;
    let panels = dashboard["panels"].as_array().unwrap().iter();
    let targets = panels
        .filter_map(|panel| panel["targets"].as_array())
        .flatten();
    let queries: Vec<&str> = targets
        .map(|target| target["expr"].as_str().unwrap())
        .collect();
    ensure!(queries.len() > 50);
    for query in queries
        .into_iter()
        .chain(ALERTS.iter().map(|alert| alert.query))
    {
        finds(
            &query
                .replace("$job", "accede")
                .replace("$instance", ".*")
                .replace("$__rate_interval", "5m"),
        )
        .await?;
    }
    let rules = ask("rules", "").await?;
    let healthy = rules["data"]["groups"][0]["rules"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|rule| rule["health"] == "ok");
    ensure!(healthy.count() == ALERTS.len(), "{rules}");
    for alert in ALERTS {
        reqwest::get(format!("{}{}", shop.url, alert.page))
            .await?
            .error_for_status()?;
    }
    drop(shop);
    finds(r#"ALERTS{alertname="AccedeDown"}"#).await?;
    let not_ready = r#"ALERTS{alertname="AccedeProxyNotReady", job!="held"}"#;
    finds(&format!(
        r#"{not_ready} and on (job) up{{job="proxy"}} == 1"#
    ))
    .await?;
    // The alert `AccedeProxyNotReady` keeps firing after the proxy has died, and fires only for the
    // proxy, not for the dead coordinator.
    drop(proxy);
    let died = r#"max_over_time(up{job="proxy"}[3s]) == 0"#;
    finds(&format!("count({not_ready}) == 1 and on () {died}")).await
}
