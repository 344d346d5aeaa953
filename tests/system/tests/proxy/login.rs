//! Tests passwords, TLS on both sides and Unix sockets, with libpq as the client.

use std::{path::Path, process::Command};

use accede_test_servers::{postgres::Postgres, until};
use accede_tests::daemon::binary;
use anyhow::{Context as _, Result, ensure};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use crate::{
    fixture::{Fixture, port_and_database},
    tls,
};

/// Logs in as `app`. Returns whether the server sees TLS, or the error.
fn psql(host: &str, port: u16, settings: &str) -> Result<String> {
    let connection =
        format!("host={host} port={port} user=app password=secret dbname=postgres {settings}");
    let sql = "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()";
    let output = Command::new("psql")
        .args([&connection, "-XAtwc", sql])
        .output()?;
    Ok(String::from_utf8([output.stdout, output.stderr].concat())?
        .trim()
        .to_owned())
}

/// Returns the files of the CA, of a certificate for localhost and of its key.
pub(crate) fn certificates(folder: &Path) -> Result<[String; 3]> {
    let mut create = Command::new(binary());
    create
        .args(["tls", "create", "--members", "localhost"])
        .arg(folder);
    ensure!(
        create.output()?.status.success(),
        "accede tls create failed"
    );
    Ok(["ca.pem", "localhost.pem", "localhost.key"]
        .map(|file| folder.join(file).display().to_string()))
}

/// Enables TLS and password logins. The server writes the files itself, so that its user owns them.
pub(crate) async fn secure(f: &Fixture, certificate: &str, key: &str) -> Result<()> {
    let rules = "host all postgres 127.0.0.1/32 trust\nhost all app 127.0.0.1/32 scram-sha-256\n";
    let [certificate, key] = [certificate, key].map(std::fs::read_to_string);
    let mut admin = f.client().await?;
    for (file, text) in [
        ("pg_hba.conf", rules.to_owned()),
        ("server.crt", certificate?),
        ("server.key", key?),
    ] {
        let lines = format!("SELECT string_to_table('{text}', E'\\n')");
        admin
            .ok(&[&format!(
                "COPY ({lines}) TO PROGRAM 'umask 077; cat > {file}'"
            )])
            .await?;
    }
    admin
        .ok(&[
            "CREATE ROLE app LOGIN PASSWORD 'secret'",
            "ALTER SYSTEM SET ssl = on",
            "SELECT pg_reload_conf()",
        ])
        .await?;
    let port = port_and_database(&f.url)?.0;
    let has_tls = async || {
        (psql("127.0.0.1", port, "")? == "t")
            .then_some(())
            .context("no TLS")
    };
    until(has_tls).await
}

#[tokio::test]
async fn scram_passes_through_with_and_without_tls() -> Result<()> {
    let server = Postgres::start_unmanaged("");
    let f = Fixture::on(server.url("postgres")).await?;
    let [ca, certificate, key] = certificates(&f.home.path().join("server"))?;
    let [other_ca, other_certificate, other_key] = certificates(&f.home.path().join("proxy"))?;
    secure(&f, &certificate, &key).await?;
    let url = |host: &str, mode, ca| {
        format!(
            "{}?sslmode={mode}&sslrootcert={ca}",
            f.url.replace("127.0.0.1", host)
        )
    };
    let verified = url("localhost", "verify-full", &ca);

    let plain = f.proxy_to(&verified, &[]).await?;
    assert_eq!(psql("127.0.0.1", plain.port, "")?, "t");
    assert!(
        psql("127.0.0.1", plain.port, "password=wrong")?.contains("password authentication failed")
    );

    let same = f
        .proxy_to(
            &verified,
            &["--tls-certificate", &certificate, "--tls-key", &key],
        )
        .await?;
    let strict = format!("sslmode=verify-full sslrootcert={ca} channel_binding=require");
    assert_eq!(psql("localhost", same.port, &strict)?, "t");

    let flags = [
        "--tls-certificate",
        &other_certificate,
        "--tls-key",
        &other_key,
    ];
    let own = f.proxy_to(&verified, &flags).await?;
    let trusting = format!("sslmode=verify-full sslrootcert={other_ca}");
    assert!(psql("localhost", own.port, &trusting)?.contains("channel_binding=disable"));
    assert_eq!(
        psql(
            "localhost",
            own.port,
            &format!("{trusting} channel_binding=disable")
        )?,
        "t"
    );

    let directory = f.home.path().display().to_string();
    let socket = format!("{directory}/.s.PGSQL.6543");
    let unencrypted = format!("{}?sslmode=disable", f.url);
    for _ in 0..2 {
        // The second proxy replaces the socket file that the first one left behind.
        let local = f.proxy_to(&unencrypted, &["--listen", &socket]).await?;
        assert_eq!(psql(&directory, 6543, "")?, "f");
        local.process.kill()?;
    }

    let impostor = f.spawn(&url("localhost", "verify-ca", &other_ca), &[])?;
    let refused = until(async || {
        let answer = psql("127.0.0.1", impostor.port, "")?;
        ensure!(answer.contains("invalid peer certificate"), "{answer}");
        Ok(())
    });
    refused.await.with_context(|| impostor.process.output())
}

/// From version 17, libpq starts a connection with the TLS handshake if `sslnegotiation=direct` is
/// set.
#[tokio::test]
async fn a_client_may_begin_with_the_tls_handshake() -> Result<()> {
    let f = Fixture::new().await?;
    let [ca, certificate, key] = certificates(&f.home.path().join("proxy"))?;
    let proxy = f
        .proxy(&["--tls-certificate", &certificate, "--tls-key", &key])
        .await?;
    let stream = TcpStream::connect(("127.0.0.1", proxy.port)).await?;
    let mut stream = tls::handshake(stream, ca.as_ref()).await?;
    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"postgresql"[..]));
    stream
        .write_all(b"\0\0\0\x17\0\x03\0\0user\0postgres\0\0")
        .await?;
    assert_eq!(
        stream.read_u8().await?,
        b'R',
        "the server accepts the login"
    );
    Ok(())
}
