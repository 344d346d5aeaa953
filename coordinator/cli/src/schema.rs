//! Implements the `accede schema` commands.

mod access;
mod proxy;

use std::fmt::Display;

use accede_link::session::ClusterId;
use accede_proto::v1::GetStatusRequest;
use accede_rm_agent::{
    Error,
    schema::{self, Adoption, KeptKey, TableSupport},
};
use serde::Serialize;
use serde_json::json;

use self::access::Access;
use crate::{
    args::Schema,
    client::{Coordinator, Target},
    failure::Failure,
    output::Output,
    view,
};

/// What `accede schema … --json` prints.
#[derive(Default, Serialize)]
struct Answer {
    done: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    sql: Option<&'static str>,
    #[serde(flatten)]
    access: Access,
    #[serde(skip_serializing_if = "Option::is_none")]
    tables: Option<Vec<TableSupport>>,
    /// The error from checking which statements AT supports on each of the application's tables.
    #[serde(skip_serializing_if = "Option::is_none")]
    tables_unknown: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    capture_problem: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    kept_keys: Vec<KeptKey>,
}

/// Runs `accede schema …`.
///
/// # Errors
/// The URL is invalid, or the database is unreachable or not set up correctly.
pub(crate) async fn run(
    args: &Schema,
    coordinator: &Target,
    output: Output,
) -> Result<(), Failure> {
    match args {
        Schema::Create { url } => create(url, output).await,
        Schema::Check { url, proxy } if proxy.proxy => proxy::check(url, proxy, output).await,
        Schema::Check { url, .. } => check(url, output).await,
        Schema::Adopt { url } => adopt(url, coordinator, output).await,
        Schema::Capture {
            url, remove: true, ..
        } => remove_capture(url, output).await,
        Schema::Capture {
            url, keep, print, ..
        } => capture(url, keep, *print, output).await,
        Schema::Print { url } => {
            let sql = schema::print(url).map_err(|error| failure(&error))?;
            let answer = Answer {
                done: "print",
                sql: Some(sql),
                ..Answer::default()
            };
            output.write(&answer, sql)
        }
    }
}

async fn create(url: &str, output: Output) -> Result<(), Failure> {
    let revoked = schema::create_and_list_revoked(url).await;
    let access = Access::read(url, revoked.map_err(|error| failure(&error))?).await?;
    let text = format!(
        "Accede's tables are now up to date; run `accede schema check` to verify them.{}",
        access.text()
    );
    let answer = Answer {
        done: "create",
        access,
        ..Answer::default()
    };
    output.write(&answer, &text)
}

async fn check(url: &str, output: Output) -> Result<(), Failure> {
    schema::check(url).await.map_err(|error| failure(&error))?;
    let access = Access::read(url, Vec::new()).await?;
    let tables = schema::tables(url).await.map_err(|error| sentence(&error));
    let status = schema::capture_status(url).await;
    let status = status.map_err(|error| failure(&error))?;
    let verdict = match access.verdict() {
        Ok(()) => "The database is prepared for AT mode.",
        Err(_) => "The database is not prepared for AT mode.",
    };
    let text = format!(
        "{verdict}{}{}{}{}",
        view::capture_problem(status.problem.as_deref()),
        view::table_support(&tables, output),
        view::kept_keys(&status.kept_keys),
        access.text()
    );
    let answer = Answer {
        done: "check",
        sql: None,
        access,
        tables_unknown: tables.clone().err(),
        tables: tables.ok(),
        capture_problem: status.problem,
        kept_keys: status.kept_keys,
    };
    output.write(&answer, &text)?;
    answer.access.verdict()
}

async fn capture(url: &str, keep: &[String], print: bool, output: Output) -> Result<(), Failure> {
    if print {
        let sql = schema::print_capture(url, keep).map_err(|error| failure(&error))?;
        return output.write(&json!({ "done": "print", "sql": sql }), &sql);
    }
    let captured = schema::capture(url, keep).await;
    let captured = captured.map_err(|error| failure(&error))?;
    let status = schema::capture_status(url).await;
    let keys = status.map_err(|error| failure(&error))?.kept_keys;
    let answer = json!({ "done": "capture", "tables": captured, "kept_keys": keys });
    let text = view::captured(&captured) + &view::kept_keys(&keys);
    output.write(&answer, &text)
}

async fn remove_capture(url: &str, output: Output) -> Result<(), Failure> {
    let removed = schema::remove_capture(url).await;
    let removed = removed.map_err(|error| failure(&error))?;
    let text = format!(
        "The capture is removed. Tables that had it: {}.",
        removed.len()
    );
    output.write(&json!({ "done": "remove", "tables": removed }), &text)
}

/// What `accede schema adopt --json` prints.
#[derive(Serialize)]
struct Adopted {
    done: &'static str,
    cluster_id: String,
    /// Absent if the database did not belong to any cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    former_cluster_id: Option<String>,
}

/// Binds a database to the coordinator's cluster.
async fn adopt(url: &str, coordinator: &Target, output: Output) -> Result<(), Failure> {
    // Report an invalid URL before contacting the coordinator.
    schema::print(url).map_err(|error| failure(&error))?;
    let mut to = Coordinator::connect(coordinator).await?;
    let status = to.operator.get_status(GetStatusRequest {}).await;
    let status = status.map_err(|status| to.failure(&status))?.into_inner();
    let cluster = ClusterId::from_wire(&status.cluster_id)
        .ok_or_else(|| Failure::failed("the coordinator did not report its cluster id"))?;
    let adopted = schema::adopt(url, cluster).await;
    let former = match adopted.map_err(|error| failure(&error))? {
        Adoption::Done { former } => former,
        Adoption::Refused(open) => return Err(Failure::failed(open)),
    };
    let text = match former {
        Some(former) if former == cluster => {
            format!("The database already belongs to cluster {cluster}.")
        }
        Some(former) => format!(
            "The database now belongs to cluster {cluster} instead of {former}. Agents attach \
             automatically once all their databases are adopted."
        ),
        None => format!("The database now belongs to cluster {cluster}."),
    };
    let adopted = Adopted {
        done: "adopt",
        cluster_id: hex::encode(cluster.as_bytes()),
        former_cluster_id: former.map(|former| hex::encode(former.as_bytes())),
    };
    output.write(&adopted, &text)
}

/// Classifies an agent error: an unusable URL is a usage error, and anything else is a failure.
pub(crate) fn failure(error: &Error) -> Failure {
    let text = sentence(error);
    match error {
        Error::Configuration(_) => Failure::usage(text),
        _ => Failure::failed(text),
    }
}

/// Formats an error without the OS error number that sqlx appends, which does not help the user.
pub(crate) fn sentence(error: &impl Display) -> String {
    let text = error.to_string();
    match text.find(" (os error") {
        Some(at) => text[..at].to_owned(),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: Output = Output {
        json: false,
        colour: false,
    };

    /// A coordinator address that these tests never connect to.
    const UNUSED_ADDRESS: &str = "no address";

    fn check(url: String) -> Schema {
        let proxy = crate::args::ProxyCheckOptions::default();
        Schema::Check { url, proxy }
    }

    #[tokio::test]
    async fn unknown_url_scheme_is_a_usage_error() {
        for url in ["oracle://a/b", "stock", "", "POSTGRES"] {
            for args in [
                Schema::Create { url: url.into() },
                check(url.into()),
                Schema::Adopt { url: url.into() },
                Schema::Print { url: url.into() },
            ] {
                let failure = run(&args, &Target::at(UNUSED_ADDRESS), PLAIN)
                    .await
                    .expect_err(url);
                assert_eq!(failure.code(), 2);
                assert!(failure.to_string().contains("postgres://user"), "{failure}");
            }
        }
    }

    #[tokio::test]
    async fn unreachable_database_fails_with_exit_code_1() {
        let free = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = free.local_addr().expect("bound").port();
        drop(free);
        let url = format!("postgres://a@127.0.0.1:{port}/b");
        let failure = run(&check(url), &Target::at(UNUSED_ADDRESS), PLAIN)
            .await
            .expect_err("the port is closed");
        assert_eq!(failure.code(), 1);
        let text = failure.to_string();
        assert!(
            text.contains("Connection refused") && !text.contains("os error"),
            "{text}"
        );
    }
}
