//! Tests the certificate, key, authority and clients file as the contents of variables.

use std::fs;

use accede_test_servers::postgres;
use accede_tests::eventually;
use anyhow::{Result, ensure};

use crate::command::{PASSWORD, SOON, Shell};

/// Each variable, its file, and the flag that it replaces.
const SECRETS: [(&str, &str, &str); 4] = [
    (
        "ACCEDE_TLS_CERTIFICATE_PEM",
        "tls/127.0.0.1.pem",
        "tls-certificate",
    ),
    ("ACCEDE_TLS_KEY_PEM", "tls/127.0.0.1.key", "tls-key"),
    ("ACCEDE_TLS_CA_PEM", "tls/ca.pem", "tls-ca"),
    ("ACCEDE_CLIENTS_TEXT", "clients", "clients-file"),
];

async fn shell_with_files() -> Result<Shell> {
    let shell = Shell::new()?;
    let create = "tls create tls --members 127.0.0.1 --clients oncall,stranger";
    shell.exits(0, create).await?;
    let clients = format!("# The clients of {PASSWORD}\noncall operate\n");
    fs::write(shell.path("clients"), clients)?;
    Ok(shell)
}

fn set_variables(shell: &mut Shell, deliver: fn(&str) -> String) -> Result<()> {
    shell.variables.clear();
    for (variable, file, _) in SECRETS {
        let content = deliver(&fs::read_to_string(shell.path(file))?);
        shell.variables.push((variable, content));
    }
    Ok(())
}

fn ensure_no_secret(shell: &Shell, printed: &str) -> Result<()> {
    for (_, file, _) in SECRETS {
        let content = fs::read_to_string(shell.path(file))?;
        let mut lines = content
            .lines()
            .filter(|line| line.len() > 12 && !line.starts_with('-'));
        ensure!(
            !lines.any(|line| printed.contains(line)),
            "{file} is in: {printed}"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn daemon_with_secrets_in_variables_checks_its_clients_and_shows_no_secret() -> Result<()> {
    let mut shell = shell_with_files().await?;
    set_variables(&mut shell, |text| text.replace('\n', "\\n"))?;
    let store = format!(
        "--store {} --advertise 127.0.0.1 --peer-listen 127.0.0.1:0",
        postgres::database().await
    );
    for place in ["--data-dir data", &store] {
        let daemon = shell.spawn(&format!("{place} --log-filter debug"))?;
        let get = async |client: &str, page: &str| {
            let mut curl = tokio::process::Command::new("curl");
            curl.current_dir(shell.path("tls"))
                .args(["--silent", "--fail", "--noproxy", "*", "--cacert", "ca.pem"])
                .args([
                    "--cert",
                    &format!("{client}.pem"),
                    "--key",
                    &format!("{client}.key"),
                ])
                .arg(format!("https://{}/console/{page}", shell.addr));
            let output = curl.output().await.ok()?;
            String::from_utf8(output.stdout)
                .ok()
                .filter(|_| output.status.success())
        };
        let page = eventually("the console answers", SOON, || get("oncall", "settings")).await;
        let page = page.map_err(|error| error.context(daemon.output()))?;
        ensure!(page.contains("variable ACCEDE_TLS_KEY_PEM"), "{page}");
        ensure!(get("stranger", "settings").await.is_none());
        ensure_no_secret(&shell, &(page + &daemon.output()))?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn secrets_are_accepted_in_the_forms_that_platforms_deliver() -> Result<()> {
    let mut shell = shell_with_files().await?;
    let forms: [fn(&str) -> String; 6] = [
        str::to_owned,
        |text| text.trim_end().to_owned(),
        |text| text.replace('\n', "\r\n"),
        |text| text.replace('\n', "\\r\\n"),
        |text| text.replace('\n', "\n    "),
        |text| format!("\"{}\"\n", text.replace('\n', "\\n")),
    ];
    for form in forms {
        set_variables(&mut shell, form)?;
        // This address is refused unless both TLS and the clients file are in effect.
        let check = "check-config --listen 0.0.0.0:7700";
        let printed = shell.says(0, check, "variable ACCEDE_CLIENTS_TEXT").await?;
        ensure_no_secret(&shell, &printed)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn unusable_secret_is_refused_by_name_and_never_quoted() -> Result<()> {
    let mut shell = shell_with_files().await?;
    for (at, (variable, file, flag)) in SECRETS.into_iter().enumerate() {
        set_variables(&mut shell, str::to_owned)?;
        let both = format!("check-config --{flag} {file}");
        shell.says(2, &both, "unset one of them").await?;
        let content = shell.variables[at].1.clone();
        let half = &content[..content.len() / 2];
        for wrong in ["", file, half, &content.replace('\n', " ")] {
            wrong.clone_into(&mut shell.variables[at].1);
            ensure_no_secret(&shell, &shell.says(2, "check-config", variable).await?)?;
        }
    }
    shell.variables = vec![(
        "ACCEDE_TLS_KEY",
        fs::read_to_string(shell.path(SECRETS[1].1))?,
    )];
    ensure_no_secret(
        &shell,
        &shell.says(2, "check-config", "ACCEDE_TLS_KEY_PEM").await?,
    )
}
