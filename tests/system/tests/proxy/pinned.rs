//! Checks that `verify-ca` verifies a server against its own authority, and against no other,
//! if its certificate names no host. Cloud SQL issues such certificates.

use std::{fs, net::SocketAddr, os::unix::fs::PermissionsExt as _, path::Path};

use accede_test_servers::{free_port, mariadb, node::query, postgres::Postgres};
use accede_tests::daemon::{Daemon, binary};
use anyhow::{Context as _, Result};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use sqlx::{AssertSqlSafe, Connection as _, Executor as _, MySqlConnection, PgConnection};
use tempfile::TempDir;
use tokio::process::Command;

use crate::{
    fixture::{Fixture, Processes, SOON, TAKE, port_and_database, until_page},
    login::secure,
    mysql,
};

const UNTRUSTED: &str = "no trusted authority has signed the server's certificate";

/// Writes an authority and the certificates that it has signed for a server and for a client.
/// Returns a function that gives the path of each file.
fn issue(folder: &Path, name: &'static str) -> Result<impl Fn(&str) -> String + use<>> {
    let named = |common_name: &str| {
        let mut params = CertificateParams::default();
        params
            .distinguished_name
            .push(DnType::CommonName, common_name);
        params
    };
    let folder = folder.to_owned();
    // The server runs as another user.
    fs::set_permissions(&folder, fs::Permissions::from_mode(0o755))?;
    let path = move |file: &str| format!("{}/{name}-{file}", folder.display());
    let mut params = named(name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(params, KeyPair::generate()?)?;
    fs::write(path("ca.pem"), authority.pem())?;
    for (holder, common_name) in [("server", "project:instance"), ("client", "app")] {
        let key = KeyPair::generate()?;
        let certificate = named(common_name).signed_by(&key, &authority)?;
        fs::write(path(&format!("{holder}.pem")), certificate.pem())?;
        fs::write(path(&format!("{holder}.key")), key.serialize_pem())?;
    }
    Ok(path)
}

/// The command line on a system that trusts this authority.
fn trusting(system_authority: &str) -> Command {
    let mut command = Command::new(binary());
    command.env("SSL_CERT_FILE", system_authority);
    command.kill_on_drop(true);
    command
}

/// Returns the error of a command that must fail.
async fn refusal(system_authority: &str, arguments: &[&str]) -> Result<String> {
    let output = trusting(system_authority).args(arguments).output().await?;
    let error = String::from_utf8(output.stderr)?;
    assert!(!output.status.success(), "{arguments:?}: {error}");
    Ok(error)
}

/// Checks the errors of `accede schema` and of a coordinator's store. The system trusts the server's
/// authority, which must make no difference.
async fn other_authorities_are_refused(base: &str, own: &str, other: &str) -> Result<()> {
    let (port, _) = port_and_database(base)?;
    let closed = base.replace(&format!(":{port}/"), &format!(":{}/", free_port()));
    let listen = format!("127.0.0.1:{}", free_port());
    for (url, expected) in [
        (
            format!("{base}?sslmode=verify-ca&sslrootcert={other}"),
            UNTRUSTED,
        ),
        (
            format!("{base}?sslmode=require&sslrootcert={other}"),
            UNTRUSTED,
        ),
        (
            format!("{base}?sslmode=verify-full&sslrootcert={own}"),
            "write sslmode=verify-ca",
        ),
        (
            format!("{base}?sslmode=verify-ca"),
            "name its authority with sslrootcert=FILE",
        ),
    ] {
        for command in [
            &["schema", "create", &url][..],
            &["serve", "--listen", &listen, "--store", &url],
        ] {
            let error = refusal(own, command).await?;
            assert_eq!(error.matches(expected).count(), 1, "{command:?}: {error}");
        }
    }
    let url = format!("{closed}?sslmode=verify-ca&sslrootcert={own}");
    let error = refusal(own, &["schema", "create", &url]).await?;
    assert!(error.contains("Connection refused"), "{error}");
    Ok(())
}

/// Starts a coordinator with its log in this database.
async fn coordinator_on(url: &str, home: TempDir, system_authority: &str) -> Result<Processes> {
    let listen = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let mut serve = trusting(system_authority);
    serve.args(["serve", "--store", url, "--listen", &listen.to_string()]);
    let coordinator = Daemon::run(serve.into_std(), listen, home.path().join("log"))?;
    let processes = Processes::around(home, coordinator.serving(SOON).await?).await?;
    Ok(processes)
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_is_verified_against_its_own_authority() -> Result<()> {
    let server = Postgres::start_unmanaged("");
    let f = Fixture::on(server.url("postgres")).await?;
    let home = TempDir::new()?;
    let own = issue(home.path(), "own")?;
    let other = issue(home.path(), "other")?;
    secure(&f, &own("server.pem"), &own("server.key")).await?;
    other_authorities_are_refused(&f.url, &own("ca.pem"), &other("ca.pem")).await?;

    let authority = home.path().join("rotated.pem");
    fs::copy(own("ca.pem"), &authority)?;
    let url = format!(
        "{}?sslmode=verify-ca&sslrootcert={}",
        f.url,
        authority.display()
    );
    let processes = coordinator_on(&url, home, &own("ca.pem")).await?;
    let proxy = processes.proxy_to(&url, &[]).await?;
    let stock = f.count().await?;
    let xid = processes.begin().await?;
    let through_proxy = format!("postgres://postgres@127.0.0.1:{}/postgres", proxy.port);
    let mut client = PgConnection::connect(&through_proxy).await?;
    for sql in [&format!("SET accede.xid = '{xid}'"), TAKE] {
        client.execute(AssertSqlSafe(sql)).await?;
    }
    assert_ne!(f.count().await?, stock);
    processes.roll_back(xid).await?;
    assert_eq!(f.count().await?, stock);

    // New connections read the file again.
    let end_sessions = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity \
        WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()";
    fs::copy(other("ca.pem"), &authority)?;
    query(&f.url, end_sessions).await?;
    until_page(&proxy.process, "readyz", UNTRUSTED).await?;
    fs::copy(own("ca.pem"), &authority)?;
    until_page(&proxy.process, "readyz", "200 ready\n").await
}

#[tokio::test(flavor = "multi_thread")]
async fn mysql_is_verified_against_its_own_authority_and_gets_the_client_certificate() -> Result<()>
{
    let home = TempDir::new()?;
    let own = issue(home.path(), "own")?;
    let other = issue(home.path(), "other")?;
    let server = mariadb::start_with(&format!(
        "--ssl-ca={} --ssl-cert={} --ssl-key={}",
        own("ca.pem"),
        own("server.pem"),
        own("server.key")
    ));
    let direct = mariadb::database_on(&server.base_url).await;
    mysql::fill(&direct).await?;
    other_authorities_are_refused(&direct, &own("ca.pem"), &other("ca.pem")).await?;

    let user = "app@'127.0.0.1'";
    let create = format!("CREATE USER {user} IDENTIFIED BY 'secret' REQUIRE X509");
    query(&direct, &create).await?;
    query(&direct, &format!("GRANT ALL ON *.* TO {user}")).await?;
    let (port, database) = port_and_database(&direct)?;
    let url = |certificate: String, key: String| {
        format!(
            "mysql://app:secret@127.0.0.1:{port}/{database}?ssl-ca={}&ssl-cert={certificate}&ssl-key={key}",
            own("ca.pem")
        )
    };
    let stranger = url(other("client.pem"), other("client.key"));
    let error = refusal(&own("ca.pem"), &["schema", "create", &stranger]).await?;
    assert!(error.contains("received fatal alert"), "{error}");

    let url = url(own("client.pem"), own("client.key"));
    let processes = coordinator_on(&url, home, &own("ca.pem")).await?;
    let proxy = processes.proxy_to(&url, &[]).await?;
    let count = async || query(&direct, "SELECT sum(count) DIV 1 FROM stock").await;
    let stock = count().await?.context("no stock")?;
    let xid = processes.begin().await?;
    let through_proxy = direct.replace(&format!(":{port}/"), &format!(":{}/", proxy.port));
    let mut client = MySqlConnection::connect(&through_proxy).await?;
    for sql in [&format!("SET accede.xid = '{xid}'"), mysql::TAKE] {
        client.execute(AssertSqlSafe(sql)).await?;
    }
    assert_ne!(count().await?, Some(stock));
    processes.roll_back(xid).await?;
    assert_eq!(count().await?, Some(stock));
    Ok(())
}
