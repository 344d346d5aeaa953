//! Tests logins, roles, and the console as a separate process from the daemon.

use std::{fs, process::Stdio};

use accede_tests::daemon::{binary, without_settings};
use anyhow::{Result, ensure};
use reqwest::{Client, RequestBuilder, redirect::Policy};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::Command,
};

use crate::{browser::Browser, shop::Shop, until};

fn accede(shop: &Shop, words: &str) -> Command {
    let mut command = Command::new(binary());
    without_settings(command.as_std_mut());
    command
        .args(words.split(' '))
        .current_dir(&shop.folder)
        .stdout(Stdio::piped())
        .kill_on_drop(true);
    command
}

/// Writes a clients file, and returns the flag that points the daemon to it.
fn with_clients(shop: &Shop) -> Result<String> {
    let line = |name: &str, role: &str| {
        accede_server::access::line_with_token(name, &[role.to_owned()], &format!("{name}-token"))
    };
    let file = shop.folder.path().join("clients");
    let lines = [
        line("ann", "operate"),
        line("bob", "view"),
        line("front", "decide"),
    ];
    fs::write(&file, lines.map(Result::unwrap).join("\n"))?;
    Ok(format!("--clients-file={}", file.display()))
}

async fn answers(request: RequestBuilder, status: u16, words: &str) -> Result<()> {
    let answer = request.send().await?;
    let policy = answer.headers().get("content-security-policy");
    ensure!(policy.is_some_and(|policy| policy.as_bytes().starts_with(b"default-src 'none'")));
    let (found, page) = (answer.status(), answer.text().await?);
    ensure!(
        found == status && page.contains(words),
        "not {status} with {words:?}: {found} {page}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn console_permissions_follow_the_users_role() -> Result<()> {
    let mut shop = Shop::open(&[]).await?;
    let xid = shop.stuck("refund").await?;
    shop.restart(&[&with_clients(&shop)?])?;
    shop.shows("/readyz", "ok").await?;
    let (http, console) = (
        Client::builder().redirect(Policy::none()).build()?,
        format!("{}/console", shop.url),
    );
    let log_in = |token: &str| {
        http.post(format!("{console}/login"))
            .body(format!("token={token}&next=//other.example"))
    };
    answers(log_in("guess"), 401, "unknown token").await?;
    answers(log_in("front-token"), 401, "needs the role view").await?;
    let cookie = async |token| {
        let answer = log_in(token).send().await?;
        ensure!(answer.headers()["location"] == "/console");
        let own = answer.headers()["set-cookie"]
            .to_str()?
            .split(';')
            .next()
            .unwrap();
        Ok(format!("other=Grüße; {own}"))
    };
    let (ann, bob) = (
        cookie("ann-token").await?,
        cookie("+bob-token%0D%0A").await?,
    );

    // The console shares a page's live updates between viewers, but each viewer must still see only
    // what their role allows.
    let look = |who: &str| {
        http.get(format!("{console}/tx/{xid}"))
            .header("cookie", who.as_bytes())
            .header("accede-update", 1)
    };
    answers(look(&ann), 200, "Repair branch 2").await?;
    answers(look(&bob), 200, "Repairs require the operate role").await?;
    answers(look(""), 401, "Log in").await?;
    let repair = |who: &str, reason: &str| {
        let form = format!("xid={xid}&branch=2&verb=skip&by=eve&reason={reason}");
        http.post(format!("{console}/repair"))
            .header("cookie", who.as_bytes())
            .body(form)
    };
    answers(repair("", "x"), 401, "Log in").await?;
    answers(repair(&bob, "x"), 403, "needs the role operate").await?;
    answers(repair(&ann, "+"), 400, "who requests it and why").await?;
    answers(repair(&ann, "x"), 303, "").await?;
    answers(repair(&ann, "x"), 303, "").await?;
    answers(repair(&ann, "y"), 409, "Nothing was changed").await?;
    answers(repair(&ann, "y"), 409, "?by=eve&amp;reason=y").await?;
    answers(look(&bob), 200, "ann ran <code>skip</code>").await?;

    answers(
        http.post(format!("{console}/logout"))
            .header("cookie", ann.as_bytes()),
        303,
        "",
    )
    .await?;
    answers(look(&ann), 401, "Log in").await?;
    fs::write(
        shop.folder.path().join("clients"),
        format!("ann view sha256:{:064}", 0),
    )?;
    until(async || answers(look(&bob), 401, "Log in").await).await?;

    shop.restart(&["--console=off"])?;
    shop.shows("/console", "the console is disabled")
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn console_works_over_tls_with_a_login_and_as_a_separate_process() -> Result<()> {
    let (mut shop, mut browser) = tokio::try_join!(Shop::open(&[]), Browser::start())?;
    let xid = shop.stuck("refund").await?;
    ensure!(
        accede(&shop, "tls create tls --members 127.0.0.1")
            .output()
            .await?
            .status
            .success()
    );
    let file = |flag: &str, end: &str| {
        format!(
            "--tls-{flag}={}/tls/127.0.0.1.{end}",
            shop.folder.path().display()
        )
    };
    let flags = [
        with_clients(&shop)?,
        file("certificate", "pem"),
        file("key", "key"),
    ];
    let (flags, url) = (
        flags.each_ref().map(String::as_str),
        shop.url.replace("http", "https"),
    );
    shop.restart(&flags)?;

    let (_process, beside) = until(async || {
        let mut process = accede(
            &shop,
            &format!("console --json --port 0 --coordinator {url}"),
        )
        .envs([
            ("ACCEDE_CLIENT_CA", "tls/ca.pem"),
            ("ACCEDE_CLIENT_TOKEN", "ann-token"),
        ])
        .spawn()?;
        let line = BufReader::new(process.stdout.take().unwrap())
            .lines()
            .next_line()
            .await?;
        let said: Value = serde_json::from_str(&line.unwrap_or_default())?;
        ensure!(said["url"].is_string(), "{said}");
        Ok((process, said["url"].as_str().unwrap().to_owned()))
    })
    .await?;

    // The browser does not trust the test's CA.
    browser
        .call(
            "Security.setIgnoreCertificateErrors",
            json!({"ignore": true}),
        )
        .await?;
    browser.open(&format!("{url}/console/tx/{xid}")).await?;
    browser.screenshot("login").await?;
    browser.tab_to("[name=token]").await?;
    browser.press("bob-token\r").await?;
    browser.sees("Repairs require the operate role").await?;
    ensure!(browser.run("document.cookie").await? == "");

    let http = Client::new();
    answers(http.get(&beside), 200, "1 transaction needs manual repair").await?;
    ensure!(
        http.get(&beside)
            .header("host", "rebound.example")
            .send()
            .await?
            .status()
            == 421
    );
    shop.daemon = None;
    answers(http.get(&beside), 503, "No response from the coordinator").await?;
    shop.restart(&flags)?;
    let repair = || {
        http.post(format!("{beside}/repair"))
            .body(format!("xid={xid}&branch=2&verb=skip&reason=x"))
    };
    ensure!(
        repair()
            .header("origin", "http://other.example")
            .send()
            .await?
            .status()
            == 403
    );
    until(async || answers(repair(), 200, "ann ran <code>skip</code>").await).await
}
