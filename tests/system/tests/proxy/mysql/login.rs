//! Passwords, TLS on both sides, Unix sockets and privileges, with MariaDB's own client.

use std::{os::unix::fs::PermissionsExt as _, process::Command};

use accede_test_servers::{free_port, mariadb, skip};
use anyhow::Result;
use tempfile::TempDir;

use super::{
    TAKE,
    client::{Client, MULTI_STATEMENTS},
    fill,
};
use crate::{
    fixture::{Processes, port_and_database},
    login::certificates,
};

const CIPHER: &str = "SHOW STATUS LIKE 'Ssl_version'";

/// Runs a text with these options, and returns the output or the error.
fn mariadb(options: &str, sql: &str) -> Result<String> {
    let mut command = Command::new("mariadb");
    command.args([
        "--no-defaults",
        "--default-character-set=utf8mb4",
        "-BN",
        "-e",
        sql,
    ]);
    let output = command.args(options.split(' ')).output()?;
    Ok(String::from_utf8([output.stdout, output.stderr].concat())?
        .trim()
        .to_owned())
}

/// Starts a server with the tables and the user `app`, who has the least privileges that a branch
/// needs. Also returns the database's URL, and the files of the CA, the certificate and the key.
async fn server_with_tls(folder: &TempDir) -> Result<(impl Sized, String, [String; 3])> {
    let [ca, certificate, key] = certificates(&folder.path().join("tls"))?;
    // The server runs as another user.
    for path in [
        folder.path(),
        &folder.path().join("tls"),
        key.as_ref(),
        certificate.as_ref(),
    ] {
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755))?;
    }
    let server = mariadb::start_with(&format!("--ssl-cert={certificate} --ssl-key={key}"));
    let url = mariadb::database_on(&server.base_url).await;
    fill(&url).await?;
    let (port, database) = port_and_database(&url)?;
    let mut root = Client::connect(port, &database, MULTI_STATEMENTS).await?;
    root.run(
        "CREATE USER app@'127.0.0.1' IDENTIFIED BY 'secret'; \
         GRANT SELECT, UPDATE ON stock TO app@'127.0.0.1'; GRANT SELECT, INSERT ON undo_log TO app@'127.0.0.1'",
    )
    .await?;
    Ok((server, url, [ca, certificate, key]))
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_log_in_as_themselves_over_tcp_tls_and_unix_sockets() -> Result<()> {
    let (folder, processes) = (TempDir::new()?, Processes::start().await?);
    let (_server, url, [ca, certificate, key]) = server_with_tls(&folder).await?;
    let (port, database) = port_and_database(&url)?;
    let mut root = Client::connect(port, &database, 0).await?;
    let app = format!("-uapp -psecret -D{database}");
    let tls = ["--tls-certificate", &certificate, "--tls-key", &key];

    let proxy = processes.proxy_to(&url, &tls).await?;
    let tcp = format!("--protocol=tcp -hlocalhost -P{}", proxy.port);
    let secure = format!("{tcp} --ssl-ca={ca} --ssl-verify-server-cert");
    assert_eq!(
        mariadb(&format!("{secure} {app}"), CIPHER)?,
        "Ssl_version\tTLSv1.3"
    );
    assert_eq!(
        mariadb(&format!("{tcp} --skip-ssl {app}"), CIPHER)?,
        "Ssl_version"
    );
    assert!(mariadb(&format!("{secure} -uapp -pwrong"), CIPHER)?.contains("Access denied"));
    let xid = processes.begin().await?;
    let take = format!(
        "SET accede.xid = '{xid}'; SELECT 1 FROM stock WHERE FALSE; {TAKE}; DELETE FROM part"
    );
    let output = mariadb(&format!("{secure} {app}"), &take)?;
    assert!(
        output.contains("denied to user 'app'") && output.contains("part"),
        "{output}"
    );
    assert_eq!(root.value("SELECT count FROM stock").await?, "99");
    processes.roll_back(xid).await?;
    assert_eq!(root.value("SELECT count FROM stock").await?, "100");

    let socket = folder.path().join("socket").display().to_string();
    let verified = format!(
        "{}?ssl-mode=verify_identity&ssl-ca={ca}",
        url.replace("127.0.0.1", "localhost")
    );
    let _on_socket = processes
        .proxy_to(&verified, &["--listen", &socket])
        .await?;
    assert_eq!(
        mariadb(&format!("-S{socket} {app}"), CIPHER)?,
        "Ssl_version\tTLSv1.3"
    );

    let proxy = processes.proxy_to(&verified, &[]).await?;
    let plain = mariadb(
        &format!("-h127.0.0.1 -P{} --skip-ssl {app}", proxy.port),
        CIPHER,
    )?;
    let expected = if mariadb::is_mysql() {
        "--listen on a Unix socket"
    } else {
        "TLSv1.3"
    };
    assert!(plain.contains(expected), "{plain}");

    // With MySQL's password cache empty, Connector/J needs TLS, also from a proxy without a certificate. So do
    // MariaDB's newer clients.
    let proxy = processes.proxy_to(&url, &[]).await?;
    root.run("FLUSH PRIVILEGES").await?;
    let preferred = mariadb(&format!("-h127.0.0.1 -P{} {app}", proxy.port), CIPHER)?;
    assert!(preferred.contains("TLSv1.3"), "{preferred}");
    Ok(())
}

/// Runs again in a network namespace of its own, where the wildcard address reaches nobody.
#[tokio::test(flavor = "multi_thread")]
async fn listener_beyond_loopback_needs_tls_and_a_password() -> Result<()> {
    const INSIDE: &str = "ACCEDE_TEST_INSIDE_NAMESPACES";
    if std::env::var_os(INSIDE).is_none() {
        let isolated = || {
            let mut command = Command::new("unshare");
            command.args(["--net", "sh", "-c", r#"ip link set lo up && "$@""#, "sh"]);
            command
        };
        if !isolated().arg("true").output()?.status.success() {
            skip("network namespaces need root and iproute2");
            return Ok(());
        }
        let mut again = isolated();
        again.arg(std::env::current_exe()?).arg("beyond_loopback");
        let output = again.env(INSIDE, "1").output()?;
        let report = String::from_utf8_lossy(&output.stdout);
        assert!(report.contains(" 1 passed"), "{report}");
        return Ok(());
    }
    let (folder, processes) = (TempDir::new()?, Processes::start().await?);
    let (_server, url, [_, certificate, key]) = server_with_tls(&folder).await?;
    let app = format!("-uapp -psecret -D{}", port_and_database(&url)?.1);
    let port = free_port();
    let everywhere = format!("0.0.0.0:{port}");
    let tls = ["--tls-certificate", &certificate, "--tls-key", &key];
    let flags = [&tls[..], &["--listen", &everywhere]].concat();
    let _proxy = processes.proxy_to(&url, &flags).await?;
    let tcp = format!("-h127.0.0.1 -P{port}");
    assert!(mariadb(&format!("{tcp} --skip-ssl {app}"), CIPHER)?.contains("requires TLS"));
    assert!(mariadb(&format!("{tcp} --ssl -uroot"), CIPHER)?.contains("without a password"));
    assert!(mariadb(&format!("{tcp} --ssl {app}"), CIPHER)?.contains("TLSv1.3"));

    let port = free_port();
    let everywhere = format!("0.0.0.0:{port}");
    let flags = ["--insecure", "--listen", &everywhere];
    let _insecure = processes.proxy_to(&url, &flags).await?;
    // The server ignores this answer, and asks again for its own plugin.
    let junk = Client::log_in(port, 0, "root\0\x02xy\0unknown_plugin\0").await;
    assert!(junk.is_err_and(|error| error.to_string().contains("without a password")));
    Ok(())
}
