//! Implements `accede schema check --proxy`.

use accede_proxy::{Mode, with_proxy_advice};
use accede_rm_agent::{
    AtPool, AtPoolBuilder,
    schema::{self, OtherRole, ProxySupport},
};
use serde::Serialize;

use super::sentence;
use crate::{args::ProxyCheckOptions, failure::Failure, output::Output, view};

/// What `accede schema check --proxy --json` prints.
#[derive(Serialize)]
struct Answer<'a> {
    done: &'static str,
    /// Whether the check passed, so that the command exits with 0.
    ready: bool,
    #[serde(flatten)]
    support: &'a ProxySupport,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    other_roles: Vec<OtherRole>,
    #[serde(skip_serializing_if = "Option::is_none")]
    other_roles_unknown: Option<String>,
}

/// Runs `accede schema check --proxy`.
///
/// # Errors
/// The proxy would not start, or would refuse a write to a table that was not left out of the
/// capture with `--keep`.
pub(super) async fn check(
    url: &str,
    given: &ProxyCheckOptions,
    output: Output,
) -> Result<(), Failure> {
    crate::proxy::check_scheme(url)?;
    let mode = given.mode.map_or(Mode::At, Mode::from);
    let support = schema::check_proxy(pool(url, given), mode).await;
    let support = support.map_err(|error| Failure::failed(with_proxy_advice(sentence(&error))))?;
    let support = with_flags(support);
    let mut refusals = support.tables.iter().flat_map(view::refusals).flatten();
    let ready = support.problem.is_none() && refusals.next().is_none();
    let verdict = match ready {
        true => "The database is prepared for the proxy.",
        false => "The database is not prepared for the proxy.",
    };
    let others = schema::other_roles(url).await.map_err(|e| sentence(&e));
    let text = format!(
        "{verdict}{}{}",
        view::proxy_support(&support, output),
        view::other_roles(&others)
    );
    let answer = Answer {
        done: "check",
        ready,
        support: &support,
        other_roles_unknown: others.as_ref().err().cloned(),
        other_roles: others.unwrap_or_default(),
    };
    output.write(&answer, &text)?;
    match ready {
        true => Ok(()),
        false => Err(Failure::Shown(
            "the proxy would refuse writes to this database".to_owned(),
        )),
    }
}

fn pool(url: &str, given: &ProxyCheckOptions) -> AtPoolBuilder {
    let mut pool = AtPool::builder(url);
    // Read `UNDO_DATABASE_URL` here and not through clap, which would treat the variable like
    // `--undo-url` and reject it in a check without `--proxy`.
    let from_environment = || std::env::var("UNDO_DATABASE_URL").ok();
    if let Some(url) = given.undo_url.clone().or_else(from_environment) {
        pool = pool.undo_url(&url);
    }
    for (table, trigger) in &given.allow_trigger {
        pool = pool.allow_trigger(table, trigger);
    }
    match given.behind_pooler {
        true => pool.behind_pooler(),
        false => pool,
    }
}

/// Rewrites the advice for each problem so that it names the proxy's flags instead of Rust methods.
fn with_flags(mut support: ProxySupport) -> ProxySupport {
    support.problem = support.problem.map(with_proxy_advice);
    for table in &mut support.tables {
        let refusals = [&mut table.insert, &mut table.update, &mut table.delete];
        for refusal in refusals.into_iter().flatten() {
            refusal.advice = with_proxy_advice(std::mem::take(&mut refusal.advice));
        }
    }
    support
}
