//! Tests that a relay which cannot delete sent messages stops, says why, and does not send them again.

use accede_test_servers::mariadb;
use axum::http::StatusCode;
use futures_util::future::try_join_all;
use sqlx::{
    AssertSqlSafe, Connection as _, MySqlConnection, PgConnection, SqliteConnection, raw_sql,
};
use tokio::time::timeout;

use super::{receiver::Receiver, *};

async fn execute(url: &str, sql: &str) -> Result<()> {
    let sql = raw_sql(AssertSqlSafe(sql.to_owned()));
    match url.split(':').next() {
        Some("postgres") => _ = sql.execute(&mut PgConnection::connect(url).await?).await?,
        Some("mysql") => {
            _ = sql
                .execute(&mut MySqlConnection::connect(url).await?)
                .await?
        }
        _ => {
            _ = sql
                .execute(&mut SqliteConnection::connect(url).await?)
                .await?
        }
    }
    Ok(())
}

/// Creates a user who may do everything with the outbox. Returns its name and its URL.
async fn user(url: &str) -> Result<(String, String)> {
    let (scheme, rest) = url.split_once("://").context("a URL")?;
    let Some((_, place)) = rest.split_once('@') else {
        return Ok((String::new(), url.to_owned()));
    };
    let name = format!("relay_{:x}", rand::random::<u64>());
    let mut sql = match scheme {
        "postgres" => {
            format!("CREATE ROLE {name} LOGIN; GRANT ALL ON ALL TABLES IN SCHEMA public TO {name}")
        }
        _ => format!("CREATE USER {name}; GRANT SELECT, INSERT, UPDATE, TRIGGER ON * TO {name}"),
    };
    for table in ["accede_outbox", "undo_log", "accede_fence"] {
        sql += &format!("; GRANT DELETE ON {table} TO {name}");
    }
    execute(url, &sql).await?;
    let url = format!("{scheme}://{name}@{place}");
    Ok((name, url))
}

async fn write(url: &str, topic: &str, body: &str) -> Result<()> {
    let body = if url.starts_with("sqlite") {
        format!("CAST('{body}' AS BLOB)")
    } else {
        format!("'{body}'")
    };
    let insert = "INSERT INTO accede_outbox (topic, ordering_key, body)";
    execute(url, &format!("{insert} VALUES ('{topic}', 'k', {body})")).await
}

/// Waits for the message "last", and returns all bodies received for the topic. Messages with one
/// ordering key arrive in order, so any duplicate has arrived by then.
async fn bodies_until_last(receiver: &Receiver, topic: &str) -> Result<Vec<String>> {
    eventually("the last message arrives", SOON, async || {
        let calls = receiver.until(true, 0).await.ok()?;
        let calls = calls
            .into_iter()
            .filter(|call| call.uri.path()[1..] == *topic);
        let bodies: Vec<String> = calls.map(|call| call.body).collect();
        bodies.iter().any(|body| body == "last").then_some(bodies)
    })
    .await
}

struct Case {
    database: &'static str,
    /// The SQL that breaks the relay. `{user}` is replaced by the relay's user.
    cause: &'static str,
    /// A part of the expected error message.
    says: &'static str,
    /// The SQL that fixes the problem. `None` means the statement that the error suggests.
    remedy: Option<&'static str>,
    /// Whether the relay detects the problem before it sends anything.
    is_foreseen: bool,
}

const CASES: [Case; 8] = [
    Case {
        database: "postgres",
        cause: "CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'; \
                CREATE TRIGGER keeps BEFORE DELETE ON accede_outbox FOR EACH ROW EXECUTE FUNCTION keep()",
        says: "still there",
        remedy: Some("DROP TRIGGER keeps ON accede_outbox"),
        is_foreseen: true,
    },
    Case {
        database: "postgres",
        cause: "REVOKE DELETE ON accede_outbox FROM {user}",
        says: "GRANT SELECT, UPDATE, DELETE ON accede_outbox TO relay_",
        remedy: None,
        is_foreseen: true,
    },
    Case {
        database: "postgres",
        cause: "REVOKE UPDATE ON accede_relay FROM {user}",
        says: "GRANT SELECT, UPDATE ON accede_relay TO relay_",
        remedy: None,
        is_foreseen: true,
    },
    Case {
        database: "postgres",
        cause: "ALTER TABLE accede_outbox ENABLE ROW LEVEL SECURITY; \
                CREATE POLICY reads ON accede_outbox FOR SELECT USING (true)",
        says: "DISABLE ROW LEVEL SECURITY",
        remedy: Some("ALTER TABLE accede_outbox DISABLE ROW LEVEL SECURITY"),
        is_foreseen: true,
    },
    Case {
        database: "postgres",
        cause: "ALTER ROLE {user} SET default_transaction_read_only = on",
        says: "read-only",
        remedy: Some("ALTER ROLE {user} RESET ALL"),
        is_foreseen: true,
    },
    Case {
        database: "mariadb",
        cause: "REVOKE DELETE ON accede_outbox FROM {user}",
        says: "ON accede_outbox TO 'relay_",
        remedy: None,
        is_foreseen: true,
    },
    Case {
        database: "mariadb",
        cause: "CREATE TRIGGER keeps BEFORE DELETE ON accede_outbox FOR EACH ROW \
                SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'kept for audits'",
        says: "kept for audits",
        remedy: Some("DROP TRIGGER keeps"),
        is_foreseen: false,
    },
    Case {
        database: "sqlite",
        cause: "CREATE TRIGGER keeps BEFORE DELETE ON accede_outbox BEGIN SELECT RAISE(IGNORE); END",
        says: "still there",
        remedy: Some("DROP TRIGGER keeps"),
        is_foreseen: true,
    },
];

async fn run(f: &Fixture, receiver: &Receiver, number: usize, case: &Case) -> Result<()> {
    let topic = format!("case{number}");
    let url = match case.database {
        "postgres" => postgres::database().await,
        "mariadb" => mariadb::database().await,
        _ => format!("sqlite://{}/{topic}.db", f.folder.path().display()),
    };
    schema::create(&url).await?;
    let (name, as_user) = user(&url).await?;
    let at = &receiver.url;
    f.accede(&format!(
        "subscription add {topic} {topic} --url {at}/{topic}"
    ))
    .await?;
    write(&url, &topic, "first").await?;
    execute(&url, &case.cause.replace("{user}", &name)).await?;

    let mut relay = f.command(&format!("relay {as_user} --name db-{topic}"));
    let ended = timeout(SOON, relay.output()).await.context(case.cause)??;
    let log = String::from_utf8(ended.stderr)?;
    let error = log.lines().last().unwrap_or_default();
    ensure!(
        ended.status.code() == Some(1) && error.contains(case.says),
        "{log}"
    );

    let remedy = case
        .remedy
        .or(error.split('`').rev().nth(1))
        .context("a GRANT")?;
    execute(&url, &remedy.replace("{user}", &name)).await?;
    write(&url, &topic, "last").await?;
    let _relay = relay.stderr(Stdio::null()).spawn()?;
    let bodies = bodies_until_last(receiver, &topic).await?;
    let most = if case.is_foreseen { 2 } else { 3 };
    ensure!(
        (2..=most).contains(&bodies.len()),
        "{}: {bodies:?}",
        case.cause
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_command_exits_with_an_error_that_names_the_fix() -> Result<()> {
    let receiver = Receiver::start(|_| Some(StatusCode::OK)).await?;
    let f = Fixture::new(&receiver.url).await?;
    let cases = CASES.iter().enumerate();
    try_join_all(cases.map(|(number, case)| run(&f, &receiver, number, case))).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn agent_stops_only_its_relay_while_it_lacks_the_delete_privilege_on_the_outbox() -> Result<()>
{
    let receiver = Receiver::start(|_| Some(StatusCode::OK)).await?;
    let f = Fixture::new(&receiver.url).await?;
    f.accede(&format!("subscription add t s --url {}/t", receiver.url))
        .await?;
    let (name, as_user) = user(&f.url).await?;
    let agent = f.agent().postgres("db", &as_user).start().await?;
    write(&f.url, "t", "first").await?;
    f.until_listed("URL", &[]).await?;

    execute(
        &f.url,
        &format!("REVOKE DELETE ON accede_outbox FROM {name}"),
    )
    .await?;
    write(&f.url, "t", "second").await?;
    let reason = eventually("the relay stops", SOON, async || agent.relay_stopped("db")).await?;
    ensure!(agent.status().is_ready());
    write(&f.url, "t", "last").await?;

    execute(&f.url, reason.split('`').nth(1).context("a GRANT")?).await?;
    assert_eq!(
        bodies_until_last(&receiver, "t").await?,
        ["first", "second", "last"]
    );
    eventually("the relay recovers", SOON, async || {
        agent.relay_problem("db").is_none().then_some(())
    })
    .await
}
