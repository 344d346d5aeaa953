//! Sends raw DTM requests to test options, duplicates, refusals, and problems that DTM's users have
//! run into.

use anyhow::Result;
use axum::http::Method;
use serde_json::{Value, json};

use super::branches::Branches;

const COMMITTED: &str = "has committed";
const ROLLED_BACK: &str = "has rolled back";

fn registration(at: &Branches, gid: &str, confirm: &str) -> Value {
    json!({"gid": gid, "trans_type": "tcc", "branch_id": "01", "data": "{}", "status": "prepared",
           "confirm": at.url(confirm), "cancel": at.url("cancel")})
}

#[tokio::test]
async fn branch_call_carries_barrier_parameters_and_secrets_stay_hidden() -> Result<()> {
    let at = Branches::new().await?;
    let more = json!({"payloads": ["{\"名\":1}", ""], "protocol": null, "passthrough_headers": [],
                      "branch_headers": {"Authorization": "Bearer secret", "Content-Length": "9",
                                         "Buyer": "张三"}});
    let gid = "订单&op=cancel#FAILURE";
    at.ok(
        "submit",
        &at.global("saga", gid, &["500/a?token=secret", "b"], &more),
    )
    .await?;
    let calls = at.calls(gid, COMMITTED).await?;
    let sent = "gid=%E8%AE%A2%E5%8D%95%26op%3Dcancel%23FAILURE&trans_type=saga";
    let first = format!("POST /500/a?token=secret&{sent}&branch_id=01&op=action {{\"名\":1}}");
    let lines = Vec::from_iter(calls.iter().map(|call| &*call.line));
    assert_eq!(
        lines,
        [
            &first,
            &first,
            &format!("GET /b?{sent}&branch_id=02&op=action")
        ]
    );
    assert!(
        calls
            .iter()
            .all(|call| call.headers["authorization"] == "Bearer secret")
    );
    assert_eq!(calls[0].headers["buyer"].as_bytes(), "张三".as_bytes());
    let shown = at
        .fixture
        .accede(&format!("tx show dtm:{gid} --json"))
        .await
        + &at.get("all").await?.to_string()
        + &at.fixture.daemon.as_ref().unwrap().output();
    assert!(
        shown.contains("/500/a") && !shown.contains("secret"),
        "{shown}"
    );
    Ok(())
}

#[tokio::test]
async fn signature_verifies_whatever_characters_the_gid_has() -> Result<()> {
    const SECRET: &str = "whsec_b2xkIG9sZCBvbGQgb2xkIG9sZCBvbGQgb2xkIG9sZCA=";
    let mut at = Branches::new().await?;
    let file = at.fixture.folder.path().join("credentials.toml");
    let url = at.url("");
    std::fs::write(
        &file,
        format!("[[service]]\nurl = {url:?}\nsecrets = [{SECRET:?}]"),
    )?;
    at.fixture
        .restart_with(&[["--callback-credentials", &file.to_string_lossy()]])
        .await?;
    for (gid, id) in [
        ("订单-17", "%E8%AE%A2%E5%8D%95-17"),
        ("é.5%", "%C3%A9%2E5%25"),
        ("a_b:1.5%", "a_b:1.5%"),
    ] {
        at.ok("submit", &at.global("saga", gid, &["a"], &json!({})))
            .await?;
        let headers = at.calls(gid, COMMITTED).await?.remove(0).headers;
        assert_eq!(headers["webhook-id"], format!("{id}-saga-01-action"));
        standardwebhooks::Webhook::new(SECRET)?.verify(b"", &headers)?;
    }
    Ok(())
}

#[tokio::test]
async fn saga_rolls_back_only_on_step_failure_retry_limit_timeout_or_force_stop() -> Result<()> {
    let at = Branches::new().await?;
    let waits = json!({"wait_result": true, "retry_limit": 1});
    for (path, reason, calls) in [
        ("409/a", "returned 409", 1),
        ("FAILURE", "returned 200 OK: /FAILURE", 1),
        ("204/204/a", "only 200 counts", 2),
        ("302/302/a", "redirects are not followed", 2),
        ("425/425/500/500/a", "returned 500", 4),
    ] {
        let gid = path.to_lowercase();
        at.post(
            "submit",
            &at.global("saga", &gid, &["a", path, "b"], &waits),
            409,
            reason,
        )
        .await?;
        let tried = format!("/{path}#02 ").repeat(calls);
        assert_eq!(
            at.paths(&gid, ROLLED_BACK).await?,
            format!("/a#01 {tried}/undo#02 /undo#01")
        );
    }
    let late = at.global(
        "saga",
        "late",
        &["ONGOING"],
        &json!({"wait_result": true, "timeout_to_fail": 1}),
    );
    at.post("submit", &late, 409, "timeout_to_fail has passed")
        .await?;
    let slow = at.global(
        "saga",
        "slow",
        &["ONGOING"],
        &json!({"wait_result": true, "request_timeout": 1}),
    );
    at.post("submit", &slow, 425, "accede tx why").await?;
    at.ok("resetNextCronTime", &slow).await?;
    at.ok("forceStop", &slow).await?;
    assert!(at.paths("slow", ROLLED_BACK).await?.contains("/undo#01"));
    Ok(())
}

#[tokio::test]
async fn concurrent_saga_respects_step_dependencies() -> Result<()> {
    let at = Branches::new().await?;
    let more = json!({"custom_data": r#"{"concurrent":true,"orders":{"0":[1]}}"#});
    at.ok(
        "submit",
        &at.global("saga", "g", &["a", "500/500/b", "c"], &more),
    )
    .await?;
    let paths = at.paths("g", COMMITTED).await?;
    assert!(
        paths.contains("/c#03") && paths.ends_with("/500/500/b#02 /a#01"),
        "{paths}"
    );
    let found = at.get("query?gid=g").await?;
    assert_eq!(found["transaction"]["status"], "succeed");
    let rows = found["branches"].as_array().unwrap().iter();
    assert_eq!(
        rows.filter(|row| row["op"] == "action" && row["status"] == "succeed")
            .count(),
        3
    );
    assert_eq!(
        at.get("query?gid=other").await?,
        json!({"transaction": null, "branches": []})
    );
    Ok(())
}

#[tokio::test]
async fn duplicate_requests_are_idempotent_and_confirms_are_retried() -> Result<()> {
    let mut at = Branches::new().await?;
    let (tcc, branch) = (
        at.global("tcc", "g", &[], &Value::Null),
        registration(&at, "g", "409/500/a"),
    );
    for (verb, body) in [("prepare", &tcc), ("registerBranch", &branch)] {
        at.ok(verb, body).await?;
        at.fixture.crash().await?;
        at.ok(verb, body).await?;
    }
    at.post(
        "registerBranch",
        &registration(&at, "g", "b"),
        400,
        "its own id",
    )
    .await?;
    at.ok("submit", &tcc).await?;
    at.ok("submit", &tcc).await?;
    for (verb, body) in [
        ("abort", &tcc),
        ("prepare", &tcc),
        ("registerBranch", &branch),
    ] {
        at.post(verb, body, 409, "FAILURE").await?;
    }
    assert_eq!(
        at.paths("g", COMMITTED).await?,
        "/409/500/a#01 /409/500/a#01 /409/500/a#01"
    );

    let saga = at.global("saga", "once", &["a"], &Value::Null);
    tokio::try_join!(
        at.ok("submit", &saga),
        at.ok("submit", &saga),
        at.ok("submit", &saga)
    )?;
    assert_eq!(at.paths("once", COMMITTED).await?, "/a#01");
    at.post(
        "submit",
        &at.global("saga", "once", &["b"], &Value::Null),
        400,
        "its own gid",
    )
    .await
}

#[tokio::test]
async fn branches_are_finished_sequentially_in_dtm_order() -> Result<()> {
    let at = Branches::new().await?;
    let newest_first = "/500/b#02 /500/b#02 /500/a#01 /500/a#01";
    let oldest_first = "/500/a#01 /500/a#01 /500/b#02 /500/b#02";
    // The calls of an XA commit: the first branch is committed once more, after the other branches
    // have had their first call.
    let with_second_commit = "/500/a#01 /500/a#01 /500/b#02 /500/a#01 /500/b#02";
    for (kind, verb, end, expected) in [
        ("tcc", "abort", ROLLED_BACK, newest_first),
        ("tcc", "submit", COMMITTED, newest_first),
        ("xa", "abort", ROLLED_BACK, oldest_first),
        ("xa", "submit", COMMITTED, with_second_commit),
    ] {
        let gid = format!("{kind}-{verb}");
        let global = at.global(kind, &gid, &[], &Value::Null);
        at.ok("prepare", &global).await?;
        for (id, url) in [("01", at.url("500/a")), ("02", at.url("500/b"))] {
            let branch = json!({"gid": gid, "trans_type": kind, "branch_id": id,
                                "confirm": url, "cancel": url, "url": url});
            at.ok("registerBranch", &branch).await?;
        }
        at.ok(verb, &global).await?;
        assert_eq!(at.paths(&gid, end).await?, expected, "{gid}");
    }
    Ok(())
}

#[tokio::test]
async fn options_of_a_later_request_override_earlier_ones() -> Result<()> {
    let mut at = Branches::new().await?;
    let early = json!({"branch_headers": {"Authorization": "old", "tenant": "7"}});
    let late = json!({"branch_headers": {"authorization": "new"}});
    for (kind, verb, end) in [
        ("tcc", "submit", COMMITTED),
        ("tcc", "abort", ROLLED_BACK),
        ("msg", "submit", COMMITTED),
    ] {
        let gid = format!("{kind}-{verb}");
        let global = |at: &Branches, more| {
            let steps: &[&str] = if kind == "msg" { &["500/500/a"] } else { &[] };
            let mut body = at.global(kind, &gid, steps, more);
            if kind == "msg" {
                body["query_prepared"] = at.url("q").into();
            }
            body
        };
        at.ok("prepare", &global(&at, &early)).await?;
        if kind == "tcc" {
            at.ok("registerBranch", &registration(&at, &gid, "500/500/a"))
                .await?;
        }
        at.ok(verb, &global(&at, &late)).await?;
        at.fixture.crash().await?;
        let calls = at.calls(&gid, end).await?;
        assert!(!calls.is_empty());
        for call in calls {
            let sent = ["authorization", "tenant"].map(|name| &call.headers[name]);
            assert_eq!(sent, ["new", "7"], "{}", call.line);
        }
    }
    Ok(())
}

#[tokio::test]
async fn submit_after_the_timeout_fails() -> Result<()> {
    let at = Branches::new().await?;
    let tcc = at.global("tcc", "g", &[], &json!({"timeout_to_fail": 3}));
    at.ok("prepare", &tcc).await?;
    at.ok("registerBranch", &registration(&at, "g", "a"))
        .await?;
    assert_eq!(at.paths("g", ROLLED_BACK).await?, "/cancel#01");
    at.post("submit", &tcc, 409, "timeout_to_fail has passed")
        .await?;
    at.ok("abort", &tcc).await
}

#[tokio::test]
async fn prepared_message_is_queried_until_its_sender_reports_success_or_failure() -> Result<()> {
    let at = Branches::new().await?;
    let prepared = |gid, check: &str, seconds| {
        at.global(
            "msg",
            gid,
            &["409/a", "b"],
            &json!({"query_prepared": at.url(check), "timeout_to_fail": seconds}),
        )
    };
    let delivered = "/409/a#01 /409/a#01 /b#02";
    at.ok("prepare", &prepared("yes", "500/425/q", 1)).await?;
    assert_eq!(
        at.paths("yes", COMMITTED).await?,
        "/500/425/q#00 ".repeat(3) + delivered
    );
    let no = prepared("no", "409/q", 1);
    at.ok("prepare", &no).await?;
    assert_eq!(at.paths("no", ROLLED_BACK).await?, "/409/q#00");
    at.post("submit", &no, 409, "FAILURE").await?;
    // DTM's users pass a huge timeout to mean "never".
    let told = prepared("told", "q", i64::MAX);
    at.ok("prepare", &told).await?;
    at.ok("submit", &told).await?;
    at.post("abort", &told, 409, "FAILURE").await?;
    assert_eq!(at.paths("told", COMMITTED).await?, delivered);
    Ok(())
}

#[tokio::test]
async fn a_message_reaches_the_subscribers_of_its_topic_after_its_delay() -> Result<()> {
    let mut at = Branches::new().await?;
    let message = json!({"gid": "g", "trans_type": "msg", "steps": [{"action": "topic://paid"}], "custom_data": r#"{"delay":2}"#});
    at.post("submit", &message, 400, "has no subscriber")
        .await?;
    let change = |verb, path| format!("{verb}?topic=paid&url={}", at.url(path));
    for request in [
        change("subscribe", "a"),
        change("subscribe", "b"),
        change("subscribe", "c"),
        change("unsubscribe", "c"),
    ] {
        assert_eq!(at.get(&request).await?["dtm_result"], "SUCCESS");
    }
    let by_page = at
        .request(Method::GET, &change("unsubscribe", "a"))
        .header("sec-fetch-site", "cross-site");
    assert!(by_page.send().await?.status().is_client_error());
    at.ok("submit", &message).await?;
    at.fixture.crash().await?;
    let paths = at.paths("g", COMMITTED).await?;
    assert!(
        ["/a#01-01 /b#01-02", "/b#01-01 /a#01-02"].contains(&&*paths),
        "{paths}"
    );
    let found = at.get("query?gid=g").await?;
    let time =
        |field: &str| humantime::parse_rfc3339(found["transaction"][field].as_str().unwrap());
    assert!(
        time("finish_time")?
            .duration_since(time("create_time")?)?
            .as_millis()
            > 100
    );
    at.request(Method::DELETE, "topic/paid")
        .send()
        .await?
        .error_for_status()?;
    assert!(
        !at.fixture
            .accede("subscription list")
            .await
            .contains("paid")
    );
    Ok(())
}

#[tokio::test]
async fn paging_through_the_list_api_returns_each_transaction_once() -> Result<()> {
    let at = Branches::new().await?;
    for (gid, kind) in [("1", "tcc"), ("2", "xa"), ("3", "tcc"), ("4", "tcc")] {
        at.ok("prepare", &at.global(kind, gid, &[], &Value::Null))
            .await?;
    }
    let first = at.get("all?transType=tcc&limit=2").await?;
    let second = at
        .get(&format!(
            "all?transType=tcc&position={}",
            first["next_position"].as_str().unwrap()
        ))
        .await?;
    let gids = [&first, &second].map(|page| {
        Value::from_iter(
            page["transactions"]
                .as_array()
                .unwrap()
                .iter()
                .map(|one| one["gid"].clone()),
        )
    });
    assert_eq!(
        (gids, &second["next_position"]),
        ([json!(["4", "3"]), json!(["1"])], &json!(""))
    );
    Ok(())
}

#[tokio::test]
async fn unsupported_requests_are_refused_with_a_reason() -> Result<()> {
    let at = Branches::new().await?;
    let (own, other) = (&at.fixture.service, &at.fixture.dtm[1]);
    let undone_at = |url: String| json!({"steps": [{"action": at.url("a"), "compensate": url}]});
    for (more, reason) in [
        (undone_at(format!("http://{other}/a")), "saga_callbacks"),
        (undone_at(format!("{other}/a.B/C")), "saga_callbacks"),
        (
            undone_at(format!("http://{own}@{other}/a")),
            "contains credentials",
        ),
        (undone_at(format!("http://{own}/a/../b")), "in its path"),
        (
            undone_at("discovery:///stock/a.B/C".to_owned()),
            "dtm_registry",
        ),
        (json!({"payloads": ["x".repeat(70_000)]}), "65536"),
        (json!({"steps": vec![json!({}); 65]}), "64"),
        (json!({"gid": ""}), "gid must have"),
    ] {
        at.post(
            "submit",
            &at.global("saga", "g", &["a"], &more),
            400,
            reason,
        )
        .await?;
    }
    let message = at.global("msg", "g", &["a"], &Value::Null);
    at.post("prepare", &message, 400, "needs query_prepared")
        .await?;
    at.post("abort", &message, 500, "never prepared here")
        .await?;
    at.post("../json-rpc", &message, 404, "does not implement this part")
        .await?;
    let by_page = at
        .request(Method::POST, "submit")
        .header("origin", "http://shop.example");
    assert_eq!(by_page.json(&message).send().await?.status(), 403);
    let by_link = at.request(Method::GET, "submit").json(&message);
    assert_eq!(by_link.send().await?.status(), 405);
    assert_eq!(at.get("all").await?["transactions"], json!([]));
    let checked = at
        .fixture
        .accede("check-config --dtm-listen 0.0.0.0:36789")
        .await;
    assert!(
        checked.contains("neither TLS nor authentication"),
        "{checked}"
    );
    Ok(())
}

#[tokio::test]
async fn force_stop_and_repair_by_gid_finish_a_retrying_saga() -> Result<()> {
    let at = Branches::new().await?;
    let undo = at.url("ONGOING");
    let step = |path| json!({"action": at.url(path), "compensate": undo});
    for gid in ["stopped", "skipped"] {
        let steps = json!({"steps": [step("a"), step("409/b")], "retry_interval": 600});
        at.ok("submit", &at.global("saga", gid, &[], &steps))
            .await?;
        // The saga's `retry_interval` of ten minutes also applies to its compensations.
        let calls = at.paths(gid, "retried in 9 min").await?;
        assert_eq!(calls, "/a#01 /409/b#02 /ONGOING#02");
    }
    at.ok("forceStop", &json!({"gid": "stopped"})).await?;
    assert_eq!(at.paths("stopped", ROLLED_BACK).await?, "");
    assert_eq!(
        at.get("query?gid=stopped").await?["transaction"]["status"],
        "failed"
    );

    at.fixture.repair("dtm:skipped", "--branch 2 skip").await;
    at.fixture.repair("dtm:skipped", "--branch 1 skip").await;
    at.fixture.until("dtm:skipped", ROLLED_BACK).await
}

#[tokio::test]
async fn the_server_wide_options_apply_where_a_request_sets_none() -> Result<()> {
    let mut at = Branches::new().await?;
    let flags = [
        ["--dtm-request-timeout", "1100ms"],
        ["--dtm-timeout-to-fail", "1s"],
        ["--dtm-retry-interval", "10min"],
    ];
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}/", silent.local_addr()?);
    let callbacks = format!("{url} {}", at.url(""));
    let flags = [&flags[..], &[["--saga-callbacks", &callbacks]]].concat();
    at.fixture.restart_with(&flags).await?;
    at.ok("prepare", &at.global("tcc", "late", &[], &Value::Null))
        .await?;
    let own = json!({"timeout_to_fail": 600});
    at.ok("prepare", &at.global("tcc", "patient", &[], &own))
        .await?;
    let steps = json!({"steps": [{"action": url}]});
    at.ok("submit", &at.global("msg", "silent", &[], &steps))
        .await?;
    at.fixture
        .until("dtm:silent", "the request_timeout of 1.1s expired")
        .await?;
    at.fixture.until("dtm:silent", "retried in 9 min").await?;
    let ended = at.fixture.until("dtm:late", ROLLED_BACK);
    // Wait less than DTM's default timeout of 35 s, to show that the server-wide timeout applies.
    tokio::time::timeout(std::time::Duration::from_secs(30), ended).await??;
    assert_eq!(
        at.get("query?gid=patient").await?["transaction"]["status"],
        "prepared"
    );
    Ok(())
}
