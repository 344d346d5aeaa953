//! A real etcd server.

use accede_tests::eventually;
use anyhow::{Result, ensure};
use tempfile::TempDir;
use tokio::process::{Child, Command};

use crate::{SOON, fixture::free_address, program};

pub(super) struct Etcd {
    pub(super) server: Child,
    address: String,
    /// The flags with which `etcdctl` logs in.
    login: &'static [&'static str],
    _data: TempDir,
}

impl Etcd {
    /// Starts an empty server that listens on all of these addresses.
    pub(super) async fn start(addresses: &[&str]) -> Result<Self> {
        let data = tempfile::tempdir()?;
        let clients = format!("http://{}", addresses.join(",http://"));
        let peers = format!("http://{}", free_address());
        let mut server = program::server("etcd");
        server
            .current_dir(&data)
            .args(["--listen-client-urls", &clients])
            .args(["--advertise-client-urls", &clients])
            .args(["--listen-peer-urls", &peers, "--bcrypt-cost", "4"]);
        let etcd = Self {
            server: server.spawn()?,
            address: addresses[0].to_owned(),
            login: &[],
            _data: data,
        };
        eventually("etcd serves", SOON, async || etcd.ctl("get a").await.ok()).await?;
        Ok(etcd)
    }

    /// Like [`Self::start`], but the server requires the user `root` with the password `pw`.
    pub(super) async fn start_with_login(address: &str) -> Result<Self> {
        let mut etcd = Self::start(&[address]).await?;
        for words in [
            "user add root:pw",
            "user grant-role root root",
            "auth enable",
        ] {
            eventually(words, SOON, async || etcd.ctl(words).await.ok()).await?;
        }
        etcd.login = &["--user", "root:pw"];
        Ok(etcd)
    }

    pub(super) async fn ctl(&self, words: &str) -> Result<String> {
        let etcdctl = format!("{}/../etcd/bin/etcdctl", env!("CARGO_TARGET_TMPDIR"));
        let output = Command::new(etcdctl)
            .args(["--endpoints", &self.address])
            .args(self.login)
            .args(words.split(' '))
            .output()
            .await?;
        ensure!(output.status.success(), "{words}: {output:?}");
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Waits until a record below this prefix contains the text.
    pub(super) async fn until_listed(&self, prefix: &str, text: &str) -> Result<()> {
        eventually(&format!("{prefix} has {text}"), SOON, async || {
            let records = self.ctl(&format!("get --prefix {prefix}")).await.ok()?;
            records.contains(text).then_some(())
        })
        .await
    }

    /// Waits until the daemon is registered for both go-zero and Kratos.
    pub(super) async fn until_registered(&self, address: &str) -> Result<()> {
        self.until_listed("dtmservice/", &format!("\n{address}\n"))
            .await?;
        let endpoint = format!(r#""endpoints":["grpc://{address}"]"#);
        self.until_listed("/microservices/dtmservice/", &endpoint)
            .await
    }
}
