//! Tests cross-origin attempts to begin, read and repair transactions.

use anyhow::{Context as _, Result, ensure};
use axum::{
    Router,
    response::Html,
    routing::{get, post},
};
use tokio::{sync::mpsc, time::timeout};

use crate::{SOON, browser::Browser, serve, shop::Shop};

/// A page that sends the coordinator at `URL` every kind of request that needs no CORS permission,
/// and then reports the results to its own server.
const PAGE: &str = r"<!doctype html><title>a page</title>
<form method=post action=URL/console/repair>
<input name=xid value=XID><input name=branch value=2><input name=verb value=skip>
<input name=by value=eve><input name=reason value=none>
</form><script>
const begin = '/accede.v1.Transactions/Begin';
// BeginRequest { name: 'page', timeout_ms: 60000 } in gRPC's frame.
const frame = new Uint8Array([0, 0, 0, 0, 10, 10, 4, 112, 97, 103, 101, 16, 0xe0, 0xd4, 3]);
async function ask(name, path, options) {
  try {
    const answer = await fetch('URL' + path, options);
    return name + ': ' + answer.type + ' ' + answer.status;
  } catch (error) {
    return name + ': ' + error.name;
  }
}
(async () => {
  const heard = [];
  for (const type of ['text/plain', 'application/x-www-form-urlencoded', '']) {
    const body = new Blob([frame], {type});
    heard.push(await ask('begin as ' + type, begin, {method: 'POST', mode: 'no-cors', body}));
  }
  const headers = {'Content-Type': 'application/grpc'};
  heard.push(await ask('begin with permission', begin, {method: 'POST', headers, body: frame}));
  heard.push(await ask('read', '/metrics', {}));
  heard.push(await ask('look', '/console', {}));
  await fetch('/heard', {method: 'POST', body: heard.join('\n')});
})();
</script>";

#[tokio::test(flavor = "multi_thread")]
async fn cross_origin_page_can_neither_change_nor_read_anything() -> Result<()> {
    let shop = Shop::open(&[]).await?;
    let xid = shop.stuck("refund").await?;
    let (tell, mut told) = mpsc::unbounded_channel();
    let page = PAGE
        .replace("URL", &shop.url)
        .replace("XID", &xid.to_string());
    let routes = Router::new().route("/", get(async || Html(page))).route(
        "/heard",
        post(async move |text: String| drop(tell.send(text))),
    );
    let mut browser = Browser::start().await?;
    browser.open(&serve(routes).await?).await?;
    let heard = timeout(SOON, told.recv())
        .await
        .context("the page's report")?;
    let heard = heard.context("the page's server ended")?;

    // Requests without a CORS preflight were sent, but the page could not read their responses. All
    // other requests failed.
    let lines: Vec<&str> = heard.lines().collect();
    assert_eq!(lines.len(), 6, "{heard}");
    assert!(
        lines[..3].iter().all(|line| line.ends_with("opaque 0")),
        "{heard}"
    );
    assert!(
        lines[3..].iter().all(|line| line.ends_with("TypeError")),
        "{heard}"
    );
    shop.shows("/console/tx?name=page", "No transaction matches")
        .await?;

    browser.run("document.forms[0].submit()").await?;
    browser
        .sees("a web page of another origin sent this")
        .await?;
    let page = shop
        .shows(&format!("/console/tx/{xid}"), "is stuck")
        .await?;
    ensure!(!page.contains("eve ran"), "{page}");
    Ok(())
}
