//! Tests brokers as hosted services run them: behind TLS and a login, and with settings that the
//! operator must vouch for.
//!
//! Each test runs in a process of its own, which trusts the test's authority and has no default
//! provider for rustls yet.

use std::path::Path;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rdkafka::{
    ClientConfig,
    admin::{AdminClient, AdminOptions, NewTopic, TopicReplication},
    client::DefaultClientContext,
};

use super::*;

const FOLDER: &str = "ACCEDE_TEST_TLS";

fn write_certificates(folder: &Path) -> Result<()> {
    let mut authority = CertificateParams::default();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    authority
        .distinguished_name
        .push(DnType::CommonName, "test authority");
    let authority = CertifiedIssuer::self_signed(authority, KeyPair::generate()?)?;
    let key = KeyPair::generate()?;
    let server = CertificateParams::new(["127.0.0.1".to_owned()])?.signed_by(&key, &authority)?;
    for (name, text) in [
        ("ca.pem", authority.pem()),
        ("server.pem", server.pem()),
        ("server.key", key.serialize_pem()),
    ] {
        std::fs::write(folder.join(name), text)?;
    }
    Ok(())
}

/// Reruns the test in a child process. Returns the server in the child, and `None` in the parent.
async fn server(kind: &'static str) -> Result<Option<Server>> {
    if std::env::var_os(FOLDER).is_some() {
        return Server::new(kind).await.map(Some);
    }
    let folder = tempfile::tempdir()?;
    write_certificates(folder.path())?;
    let output = tokio::process::Command::new(std::env::current_exe()?)
        .args(["--exact", &format!("over_tls::{kind}")])
        .env(FOLDER, folder.path())
        .env("SSL_CERT_FILE", folder.path().join("ca.pem"))
        .output()
        .await?;
    let printed = [output.stdout, output.stderr].concat();
    let printed = String::from_utf8_lossy(&printed);
    ensure!(printed.contains("ok. 1 passed"), "{printed}");
    Ok(None)
}

async fn delivers(url: &str) -> Result<()> {
    let shop = Shop::new(url).await?;
    let _agent = until(async || shop.agent().await).await?;
    until(async || {
        Ok(shop
            .broker
            .receiver(TOPIC, "stock.reserve")
            .await
            .map(drop)?)
    })
    .await?;
    shop.place(1..=3).await?;
    shop.until("SELECT min(version) = 3 FROM heard").await
}

#[tokio::test]
async fn redis() -> Result<()> {
    let Some(server) = server("redis").await? else {
        return Ok(());
    };
    let url = format!("rediss://{}", server.address());
    until(async || Ok(Broker::new(&url)?.sender().await?)).await?;
    on_redis::run_command(&url, "CONFIG SET appendonly no").await?;
    Shop::new(&url).await?.is_refused("durable=true").await?;
    ensure!(Broker::new(&format!("{url}?durable=yes")).is_err());
    delivers(&format!("{url}?durable=true")).await
}

#[tokio::test]
async fn rabbitmq() -> Result<()> {
    let Some(server) = server("rabbitmq").await? else {
        return Ok(());
    };
    delivers(&format!("amqps://{}", server.address())).await
}

#[tokio::test]
async fn nats() -> Result<()> {
    let Some(server) = server("nats").await? else {
        return Ok(());
    };
    let url = format!("nats://{}/SHOP?tls=required&durable=true", server.address());
    Shop::new(&url).await?.is_refused("has no stream").await?;
    // Install a rustls crypto provider only now, for the test's own NATS client. The code under
    // test must not have installed one.
    #[expect(deprecated, reason = "ring is the only provider in this build")]
    let installed = rustls::crypto::ring::default_provider().install_default();
    ensure!(installed.is_ok(), "the application can still choose");
    let nats = async_nats::jetstream::new(async_nats::connect(server.address()).await?);
    nats.create_stream(on_nats::stream()).await?;
    // TLS is also used without `tls=required` in the URL if the server requires it.
    Broker::new(&url.replace("tls=required&", ""))?
        .sender()
        .await?;
    delivers(&url).await
}

#[tokio::test]
async fn kafka() -> Result<()> {
    let Some(server) = server("kafka").await? else {
        return Ok(());
    };
    let authority = std::env::var("SSL_CERT_FILE")?;
    let settings = [
        ("security.protocol", "sasl_ssl"),
        ("sasl.mechanism", "SCRAM-SHA-512"),
        ("sasl.username", "ann"),
        ("sasl.password", "secret"),
        ("ssl.ca.location", &authority),
        ("compression.type", "zstd"),
    ];
    let mut config = ClientConfig::new();
    config.extend(settings.map(|(name, value)| (name.to_owned(), value.to_owned())));
    let admin: AdminClient<DefaultClientContext> =
        config.set("bootstrap.servers", server.address()).create()?;
    // The broker compresses the records too, as another producer might.
    let topic = NewTopic::new(TOPIC, 1, TopicReplication::Fixed(1)).set("compression.type", "zstd");
    admin.create_topics([&topic], &AdminOptions::new()).await?;
    let query = settings
        .map(|(name, value)| format!("{name}={value}"))
        .join("&");
    let url = format!("kafka://{}?{query}", server.address());
    Shop::new(&url).await?.is_refused("durable=true").await?;
    delivers(&format!("{url}&durable=true")).await
}
