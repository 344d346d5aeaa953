//! Finishes the branches that an earlier run has left in a database, as that run decided them.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
};

use accede_proto::{
    Xid,
    v1::{Decision, GetOutcomeRequest, Status},
};
use accede_rm_agent::proxied::development::undo_abandoned;
use accede_server::{ServerConfig, limits::MIN_SEGMENT_BYTES};
use tokio::sync::Mutex;

use super::{home::Home, server::Server, session::Session};
use crate::{
    client::{Coordinator, Target},
    schema::sentence,
    text,
};

/// One database at a time is recovered, because several may need the same earlier run's log.
static TURN: Mutex<()> = Mutex::const_new(());

/// Whether each transaction has committed, by its XID in hexadecimal.
type Decisions = BTreeMap<String, bool>;

/// Creates or repairs Accede's tables, finishes the branches that are left, and tells the user.
///
/// # Errors
/// If the decision of one of them cannot be known. Nothing is changed then.
pub(super) async fn recover(
    session: &mut Session,
    server: &Server,
    name: &str,
) -> Result<(), String> {
    let (url, dialect) = (server.url_of(name), session.dialect());
    let contents = session.contents().await?;
    if !contents.has_own_tables || !contents.has_undo_log {
        return session.create_tables(&url, server.captures).await;
    }
    let _turn = TURN.lock().await;
    let [identity] = session.values(dialect.identity).await?;
    let earlier = server.home.earlier(&identity);
    let left = session.rows(&(dialect.branches)(server.cluster)).await?;
    let xids = left.iter().map(|branch| branch[0].clone()).collect();
    let decisions = decisions(xids, &earlier, server).await?;
    let (mut committed, mut undone, mut to_undo) = (0, 0, Vec::new());
    // Prepared transactions go first, because their locks would block the repair of the tables.
    for branch in &left {
        let (xid, prepared) = (&branch[0], &branch[1]);
        let sql = match (decisions[xid], prepared.is_empty()) {
            (true, true) => {
                let xid = number(xid).cast_signed();
                format!("DELETE FROM undo_log WHERE log_status = 0 AND xid = {xid}")
            }
            (true, false) => format!("COMMIT PREPARED {prepared}"),
            (false, false) => format!("ROLLBACK PREPARED {prepared}"),
            (false, true) => {
                to_undo.extend(Xid::from_u64(number(xid)));
                continue;
            }
        };
        session.rows(&sql).await?;
        committed += u64::from(decisions[xid]);
        undone += u64::from(!decisions[xid]);
    }
    session.create_tables(&url, server.captures).await?;
    if !left.is_empty() {
        let abandoned = undo_abandoned(&url, &to_undo).await;
        let abandoned = abandoned.map_err(|error| sentence(&error))?;
        report(name, committed, undone + abandoned.undone, &abandoned.kept);
    }
    for home in earlier {
        // A directory that stays does no harm.
        let _ = home.forget(&identity);
    }
    Ok(())
}

/// No transaction has the number 0, which stands for a malformed XID.
fn number(xid: &str) -> u64 {
    u64::from_str_radix(xid, 16).unwrap_or_default()
}

fn report(database: &str, committed: u64, undone: u64, kept: &[String]) {
    for (verb, count) in [("committed", committed), ("rolled back", undone)] {
        if count > 0 {
            let count = text::count(count, "branch");
            tracing::warn!(
                database,
                "{verb} {count} that an earlier run left unfinished"
            );
        }
    }
    for reason in kept {
        tracing::warn!(
            database,
            reason,
            "an earlier run left a branch unfinished that cannot be undone, so its rows stay"
        );
    }
}

/// Asks the earlier runs, and then this one, whose branches a copy of a database may have.
async fn decisions(
    mut unknown: BTreeSet<String>,
    earlier: &[Home],
    server: &Server,
) -> Result<Decisions, String> {
    let mut known = Decisions::new();
    if unknown.is_empty() {
        return Ok(known);
    }
    for home in earlier {
        if let Err(reason) = ask_earlier(home, &unknown, &mut known).await {
            tracing::warn!(reason, "cannot read the log of an earlier run");
        }
    }
    ask(&server.coordinator, &unknown, &mut known).await?;
    unknown.retain(|xid| !known.contains_key(xid));
    let Some(first) = unknown.first() else {
        return Ok(known);
    };
    Err(format!(
        "it has unfinished branches of {}, such as {first}, whose outcome only another run knows, \
         so it was left as it is. If that accede dev is still running, let it finish them. If it \
         has ended, start with its TMPDIR, or drop the database, or keep the rows as they are: \
         run {}",
        text::count(unknown.len() as u64, "transaction"),
        server.dialect().forget_branches,
    ))
}

/// Runs an earlier coordinator for a moment. It has no agents, and may call no URL.
async fn ask_earlier(
    home: &Home,
    xids: &BTreeSet<String>,
    known: &mut Decisions,
) -> Result<(), String> {
    let mut config = ServerConfig::new(home.data());
    config.listen = (Ipv4Addr::LOCALHOST, 0).into();
    config.segment_bytes = MIN_SEGMENT_BYTES;
    config.for_trials();
    let started = Box::pin(accede_server::Server::start(config)).await;
    let coordinator = started.map_err(|error| error.to_string())?;
    let target = Target::at(&format!("http://{}", coordinator.addr()));
    let asked = ask(&target, xids, known).await;
    let stopped = coordinator.shutdown().await;
    stopped.map_err(|error| error.to_string()).and(asked)
}

async fn ask(
    coordinator: &Target,
    xids: &BTreeSet<String>,
    known: &mut Decisions,
) -> Result<(), String> {
    let client = Coordinator::connect(coordinator).await;
    let mut client = client.map_err(|failure| failure.to_string())?;
    for text in xids {
        let xid = number(text);
        let outcome = client.transactions.get_outcome(GetOutcomeRequest { xid });
        let Ok(outcome) = outcome.await else { continue };
        let commits = match (outcome.get_ref().decision(), outcome.get_ref().status()) {
            (Decision::Commit, _) => true,
            (Decision::RollBack, _) | (_, Status::Active) => false,
            // The decision was delegated to a branch, which may be in another database.
            _ => continue,
        };
        known.entry(text.clone()).or_insert(commits);
    }
    Ok(())
}
