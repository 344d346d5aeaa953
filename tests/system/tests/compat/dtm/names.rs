//! Branches that name a service instead of an address. The service is the daemon's own health check.

use anyhow::Result;
use serde_json::{Value, json};

use super::branches::Branches;
use crate::fixture::free_address;

fn saga(gid: &str, name: &str) -> Value {
    let action = format!("{name}/grpc.health.v1.Health/Check");
    json!({"gid": gid, "trans_type": "saga", "steps": [{"action": action}]})
}

async fn commits(at: &Branches, gid: &str, name: &str) -> Result<()> {
    at.ok("submit", &saga(gid, name)).await?;
    at.ground
        .until(&format!("dtm:{gid}"), "has committed")
        .await
}

#[tokio::test]
async fn fixed_and_mapped_names_are_called_if_all_their_hosts_are_allowed() -> Result<()> {
    let mut at = Branches::new().await?;
    let (own, down, other) = (
        at.ground.url().replace("http://", ""),
        free_address(),
        free_address(),
    );
    let mapped = format!("consul://consul:8500/stock.rpc={down},{own} k8s://shop={other}");
    let flags = [
        ["--saga-callbacks", &format!("grpc://{own} grpc://{down}")],
        ["--dtm-services", &mapped],
        // A second attempt would come too late.
        ["--dtm-retry-interval", "10min"],
    ];
    at.ground.restart_with(&flags).await?;
    let names = [
        format!("direct:///{down},{own}"),
        format!("dns:///{own}"),
        "consul://consul:8500/stock.rpc?wait=14s".to_owned(),
    ];
    for (gid, name) in names.iter().cycle().take(9).enumerate() {
        commits(&at, &gid.to_string(), name).await?;
    }
    for (name, reason) in [
        (&*format!("direct:///{own},{other}"), "saga_callbacks"),
        ("k8s://shop/stock:9000", "saga_callbacks"),
        ("consul://consul:8500/stock.rpc2", "dtm_services"),
        (&format!("etcd://{other}/stock.rpc"), "dtm_registry"),
    ] {
        at.post("submit", &saga("refused", name), 400, reason)
            .await?;
    }
    Ok(())
}

mod on_etcd {
    use accede_tests::eventually;
    use anyhow::ensure;
    use tokio::process::{Child, Command};

    use super::*;
    use crate::{SOON, program};

    struct Etcd {
        server: Child,
        address: String,
        _data: tempfile::TempDir,
    }

    impl Etcd {
        /// Starts an empty one that requires a login.
        async fn start(address: &str) -> Result<Self> {
            let data = tempfile::tempdir()?;
            let [clients, peers] = [address, &free_address()].map(|at| format!("http://{at}"));
            let mut server = program::server("etcd");
            server
                .current_dir(&data)
                .args([
                    "--listen-client-urls",
                    &clients,
                    "--advertise-client-urls",
                    &clients,
                ])
                .args(["--listen-peer-urls", &peers, "--bcrypt-cost", "4"]);
            let etcd = Self {
                server: server.spawn()?,
                address: address.to_owned(),
                _data: data,
            };
            for words in [
                "user add root:pw",
                "user grant-role root root",
                "auth enable",
            ] {
                eventually(words, SOON, async || etcd.run(words, &[]).await.ok()).await?;
            }
            Ok(etcd)
        }

        async fn run(&self, words: &str, flags: &[&str]) -> Result<String> {
            let output = Command::new(format!(
                "{}/../etcd/bin/etcdctl",
                env!("CARGO_TARGET_TMPDIR")
            ))
            .args(["--endpoints", &self.address])
            .args(flags)
            .args(words.split(' '))
            .output()
            .await?;
            ensure!(output.status.success(), "{words}: {output:?}");
            Ok(String::from_utf8(output.stdout)?)
        }

        async fn ctl(&self, words: &str) -> Result<String> {
            self.run(words, &["--user", "root:pw"]).await
        }

        async fn until_registered(&self, listener: &str) -> Result<()> {
            eventually("both records are there", SOON, async || {
                let go_zero = self.ctl("get --prefix dtmservice/").await.ok()?;
                let kratos = self
                    .ctl("get --prefix /microservices/dtmservice/")
                    .await
                    .ok()?;
                let endpoint = format!(r#""endpoints":["grpc://{listener}"]"#);
                (go_zero.ends_with(&format!("\n{listener}\n")) && kratos.contains(&endpoint))
                    .then_some(())
            })
            .await
        }
    }

    #[tokio::test]
    async fn the_daemon_registers_and_calls_the_allowed_instances_of_go_zero_and_kratos()
    -> Result<()> {
        let (mut at, address) = (Branches::new().await?, free_address());
        let mut etcd = Etcd::start(&address).await?;
        let (own, file) = (
            at.ground.url().replace("http://", ""),
            at.ground.folder.path().join("pw"),
        );
        std::fs::write(&file, "pw")?;
        let registry = format!(
            "etcd://{address}/dtmservice?username=root&password_file={}",
            file.display()
        );
        let network = format!("grpc://127.0.0.0:{}/24", own.rsplit(':').next().unwrap());
        let flags = [
            ["--dtm-registry", &registry],
            ["--saga-callbacks", &network],
        ];
        at.ground.restart_with(&flags).await?;
        etcd.until_registered(&at.ground.dtm[1]).await?;
        etcd.ctl("del --prefix dtmservice/").await?;
        etcd.until_registered(&at.ground.dtm[1]).await?;

        let (go_zero, forbidden) = (format!("etcd://{address}/stock.rpc"), &at.ground.service);
        at.ok("submit", &saga("waits", &go_zero)).await?;
        for (key, value, reason) in [
            ("stock.rpc/v2/7", &own, "no instance is registered"),
            ("stock.rpc/7", forbidden, "matches no prefix"),
            ("stock.rpc/8", &own, "has committed"),
        ] {
            etcd.ctl(&format!("put {key} {value}")).await?;
            ensure!(at.calls("waits", reason).await?.is_empty());
        }
        let endpoints = [
            format!("http://{forbidden}"),
            format!("grpc://{own}?isSecure=false"),
        ];
        let instance = json!({"id": "a", "name": "stock", "endpoints": endpoints});
        etcd.ctl(&format!("put /microservices/stock/a {instance}"))
            .await?;
        commits(&at, "kratos", "discovery:///stock").await?;
        let elsewhere = saga("refused", &format!("etcd://{forbidden}/stock.rpc"));
        at.post("submit", &elsewhere, 400, "dtm_registry").await?;

        etcd.server.kill().await?;
        at.ground.until_logged("cannot register", 1).await?;
        commits(&at, "cached", &go_zero).await?;
        let etcd = Etcd::start(&address).await?;
        etcd.until_registered(&at.ground.dtm[1]).await?;
        at.ground.stop().await?;
        ensure!(!etcd.ctl("get --prefix dtmservice/").await?.contains("dtm"));
        Ok(())
    }
}
