//! Implements `accede schema check --proxy`.

use accede_proxy::{HeldConfig, Mode};
use accede_rm_agent::{
    AtPool, AtPoolBuilder, mariadb,
    schema::{self, Finding, HeldProxy, ProxySupport, Severity},
};
use serde::Serialize;

use super::{Access, sentence};
use crate::{
    args::{MySqlOptions, ProxyCheckOptions, ProxyMode, with_allowed},
    failure::Failure,
    output::Output,
    view,
};

/// What `accede schema check --proxy --json` prints.
#[derive(Serialize)]
struct Answer {
    done: &'static str,
    /// Whether the check passed, so that the command exits with 0.
    ready: bool,
    #[serde(flatten)]
    details: Details,
    #[serde(flatten)]
    access: Access,
}

/// What the check found, which depends on the proxy's mode.
#[derive(Serialize)]
#[serde(untagged)]
enum Details {
    Tables(ProxySupport),
    Held { findings: Vec<Finding> },
}

impl Details {
    fn is_ready(&self) -> bool {
        match self {
            Self::Tables(support) => {
                let mut refusals = support.tables.iter().flat_map(view::refusals).flatten();
                support.problem.is_none() && refusals.next().is_none()
            }
            Self::Held { findings } => findings.iter().all(|f| f.severity != Severity::Problem),
        }
    }

    fn text(&self, output: Output) -> String {
        match self {
            Self::Tables(support) => view::proxy_support(support, output),
            Self::Held { findings } => view::findings(findings),
        }
    }
}

/// Runs `accede schema check --proxy`.
///
/// # Errors
/// The proxy would not start, or would refuse a write to a table that was not left out of the
/// capture with `--keep`, or its held sessions would fail.
pub(super) async fn check(
    url: &str,
    given: &ProxyCheckOptions,
    output: Output,
) -> Result<(), Failure> {
    accede_rm_agent::proxied::advise_proxy_users();
    crate::proxy::check_scheme(url)?;
    let details = match given.mode.unwrap_or(ProxyMode::At) {
        _ if crate::proxy::is_mysql(url) => mysql(url, given).await?,
        _ if given.mysql != MySqlOptions::default() => return Err(crate::proxy::only_for_mysql()),
        ProxyMode::Held => held(url, given).await?,
        mode => tables(url, given, mode.into()).await?,
    };
    let access = Access::read(url, Vec::new()).await?;
    let ready = details.is_ready() && access.verdict().is_ok();
    let verdict = match ready {
        true if given.mode == Some(ProxyMode::Held) => {
            "The database is prepared for the proxy. This check cannot see the application's own \
             statements: if they notify, as job queues do, the proxy needs --commit-last."
        }
        true => "The database is prepared for the proxy.",
        false => "The database is not prepared for the proxy.",
    };
    let text = format!("{verdict}{}{}", details.text(output), access.text());
    let answer = Answer {
        done: "check",
        ready,
        details,
        access,
    };
    output.write(&answer, &text)?;
    let problem = match answer.details {
        _ if answer.details.is_ready() => return answer.access.verdict(),
        Details::Tables(_) => "the proxy would refuse writes to this database",
        Details::Held { .. } => "held sessions would fail on this database",
    };
    Err(Failure::Shown(problem.to_owned()))
}

fn refuse_held_flags(given: &ProxyCheckOptions) -> Result<(), Failure> {
    if given.commit_last || given.max_held_sessions.is_some() || !given.copy_setting.is_empty() {
        return Err(Failure::usage(
            "--commit-last, --max-held-sessions and --copy-setting need --mode held",
        ));
    }
    Ok(())
}

async fn tables(url: &str, given: &ProxyCheckOptions, mode: Mode) -> Result<Details, Failure> {
    refuse_held_flags(given)?;
    let support = schema::check_proxy(pool(url, given), mode).await;
    let support = support.map_err(|error| failure(&error))?;
    Ok(Details::Tables(support))
}

async fn mysql(url: &str, given: &ProxyCheckOptions) -> Result<Details, Failure> {
    let is_at = given.mode.is_none_or(|mode| mode == ProxyMode::At);
    if !is_at || given.behind_pooler || given.undo_url.is_some() {
        return Err(crate::proxy::only_for_postgres());
    }
    refuse_held_flags(given)?;
    let pool = mariadb::AtPool::builder(url);
    let pool = with_allowed!(pool, given.allow_trigger, given.allow_function);
    schema::check(url).await.map_err(|error| failure(&error))?;
    let support = schema::check_mariadb_proxy(given.mysql.apply(pool)).await;
    let support = support.map_err(|error| failure(&error))?;
    Ok(Details::Tables(support))
}

async fn held(url: &str, given: &ProxyCheckOptions) -> Result<Details, Failure> {
    if given.behind_pooler {
        return Err(Failure::usage(
            "held sessions do not work behind a pooler; give the URL of the database itself",
        ));
    }
    let default = u32::try_from(HeldConfig::default().max_sessions).expect("the default is small");
    let proxy = HeldProxy {
        commits_last: given.commit_last,
        max_sessions: given.max_held_sessions.unwrap_or(default),
        copies_settings: !given.copy_setting.is_empty(),
        allowed_triggers: given.allow_trigger.clone(),
    };
    let findings = schema::check_held(url, &proxy).await;
    let findings = findings.map_err(|error| failure(&error))?;
    Ok(Details::Held { findings })
}

fn failure(error: &accede_rm_agent::Error) -> Failure {
    Failure::failed(sentence(error))
}

fn pool(url: &str, given: &ProxyCheckOptions) -> AtPoolBuilder {
    let mut pool = AtPool::builder(url);
    // Read `UNDO_DATABASE_URL` here and not through clap, which would treat the variable like
    // `--undo-url` and reject it in a check without `--proxy`.
    let from_environment = || std::env::var("UNDO_DATABASE_URL").ok();
    if let Some(url) = given.undo_url.clone().or_else(from_environment) {
        pool = pool.undo_url(&url);
    }
    let pool = with_allowed!(pool, given.allow_trigger, given.allow_function);
    if given.behind_pooler {
        pool.behind_pooler()
    } else {
        pool
    }
}
