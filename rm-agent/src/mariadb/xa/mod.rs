//! XA on MariaDB: the database prepares a branch's local transaction, and the agent that receives
//! the phase-two order commits it or rolls it back. Statements run unchanged.
//!
//! The database needs the transaction's name at the start, before the branch has a number. The name
//! therefore ends in a token, which comes back as the payload of the branch's orders.

mod begin;
mod detach;
mod dialect;
mod non_transactional;
mod open;
mod parked;
mod prepare;
mod statement;

use std::{
    collections::HashMap,
    fmt,
    time::{Duration, Instant},
};

use accede_proto::Xid;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

pub(super) use begin::{begin, commit_unwritten};
pub(super) use non_transactional::NonTransactional;
pub(crate) use open::Local;
pub(super) use parked::Parked;
pub(super) use prepare::prepare;

use super::{AtPool, codes, error_number, server::Server, start_check};
use crate::{
    clock,
    engine::{phase_two::ledger::read_meta, xa::name},
    error::Error,
    limits,
};

/// The name of a prepared transaction as XA statements take it: two quoted parts that consist of
/// letters, digits and colons.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct XaName {
    text: String,
    token: u64,
}

impl fmt::Display for XaName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl XaName {
    /// The token that distinguishes this branch from the others of its global transaction.
    pub(super) fn token(&self) -> u64 {
        self.token
    }
}

/// Builds and parses the names of prepared transactions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Names {
    /// The prefix of an XA transaction name's first part, which identifies the cluster.
    cluster: String,
    /// The prefix of an XA transaction name's second part, which identifies the database on the
    /// server.
    database: String,
}

impl Names {
    pub(super) fn of(&self, xid: Xid, token: u64) -> XaName {
        let transaction = name::of_transaction(&self.cluster, xid);
        XaName {
            text: format!("'{transaction}','{}{token:016x}'", self.database),
            token,
        }
    }

    /// Parses the two parts of an XA transaction name; `None` if they are not of this cluster and
    /// database.
    pub(super) fn read(&self, transaction: &[u8], branch: &[u8]) -> Option<(Xid, XaName)> {
        let text = |part| std::str::from_utf8(part).ok();
        let xid = name::transaction_of(&self.cluster, text(transaction)?)?;
        let token = text(branch)?.strip_prefix(&self.database)?;
        let name = self.of(xid, u64::from_str_radix(token, 16).ok()?);
        let same = format!("'{}','{}'", text(transaction)?, text(branch)?) == name.text;
        same.then_some((xid, name))
    }
}

/// What a pool has found out about XA in its database.
#[derive(Debug, Default)]
pub(crate) struct XaFacts {
    /// Whether a session detaches from the transactions that it prepares. Set once XA is found
    /// usable.
    detaches: OnceCell<bool>,
    names: OnceCell<Names>,
    /// When the agent first saw each prepared transaction in `XA RECOVER`. The database does not
    /// record their ages.
    seen: Mutex<HashMap<String, Instant>>,
}

impl XaFacts {
    /// Checks, on first use, that the database supports XA.
    ///
    /// # Errors
    ///
    /// [`Error::Schema`] for missing tables, [`Error::Configuration`] for unsuitable settings, and
    /// [`Error::Database`] if a query fails.
    pub(super) async fn check(&self, at: &AtPool) -> Result<(), Error> {
        let run_checks = async {
            let pool = at.phase_two();
            let cluster: Option<String> = sqlx::query_scalar(
                "SELECT /*M!CAST(MAX(VARIABLE_VALUE) AS CHAR)
                 FROM information_schema.GLOBAL_VARIABLES WHERE VARIABLE_NAME = 'WSREP_ON'*/
                 /*!80000 NULL*/",
            )
            .fetch_one(pool)
            .await
            .map_err(Error::database("checking XA support"))?;
            check_replication(at.resource(), cluster.as_deref())?;
            check_mysql_support(at).await?;
            start_check::check_fences(pool).await?;
            detach::probe(at).await
        };
        self.detaches.get_or_try_init(|| run_checks).await?;
        Ok(())
    }

    /// Whether any session can end a branch as soon as it is prepared.
    pub(super) fn detaches(&self, at: &AtPool) -> bool {
        at.planner().is_on(Server::MySql) || self.detaches.get() == Some(&true)
    }

    /// Simulates a MariaDB server whose sessions hold on to their prepared transactions until they
    /// end.
    #[cfg(test)]
    pub(super) fn never_detach(&self) {
        self.detaches.set(false).expect("XA was not used yet");
    }

    /// Returns the builder for the names of prepared transactions.
    ///
    /// # Errors
    ///
    /// [`Error::Configuration`] until an agent has tied the database to its cluster;
    /// [`Error::Schema`] or [`Error::Database`] if the cluster's id cannot be read.
    pub(super) async fn names(&self, at: &AtPool) -> Result<&Names, Error> {
        let read = async {
            let meta = read_meta(at.phase_two()).await?;
            Ok::<_, Error>(Names {
                cluster: name::prefix(at.resource(), &meta)?,
                database: format!("{}:", meta.database_id.simple()),
            })
        };
        self.names.get_or_try_init(|| read).await
    }

    /// How long ago each of these transactions was first seen. Transactions not in `names` are
    /// forgotten.
    pub(super) fn ages(&self, names: &[String]) -> Vec<Duration> {
        let now = clock::now();
        let mut seen = self.seen.lock();
        let mut still = HashMap::with_capacity(names.len());
        let ages = names.iter().map(|name| {
            let since = seen.get(name).copied().unwrap_or(now);
            if still.len() < limits::MAX_PREPARED_SEEN {
                still.insert(name.clone(), since);
            }
            now.duration_since(since)
        });
        let ages = ages.collect();
        *seen = still;
        ages
    }
}

/// On MySQL, checks that the user may list prepared transactions, and that sessions detach from
/// them. Unlike on MariaDB, the agent has no fallback for sessions that do not detach.
async fn check_mysql_support(at: &AtPool) -> Result<(), Error> {
    let failed = || Error::database("checking XA support");
    let mut connection = at.phase_two().acquire().await.map_err(failed())?;
    if at.planner().server(&mut connection).await? == Server::MariaDb {
        return Ok(());
    }
    let wrong = |what: &str| Err(Error::Configuration(format!("{}: {what}", at.resource())));
    let listed = sqlx::raw_sql("XA RECOVER").execute(&mut *connection).await;
    if listed.is_err_and(|error| error_number(&error) == Some(codes::XAER_RMERR)) {
        return wrong(
            "the database user is not allowed to list prepared transactions; run GRANT \
             XA_RECOVER_ADMIN ON *.* TO <user>",
        );
    }
    let detaches: i64 = sqlx::query_scalar("SELECT CAST(@@xa_detach_on_prepare AS SIGNED)")
        .fetch_one(&mut *connection)
        .await
        .map_err(failed())?;
    match detaches {
        0 => wrong(
            "xa_detach_on_prepare is OFF, so only the session that prepared a branch could \
             end it; set it to ON",
        ),
        _ => Ok(()),
    }
}

/// Refuses Galera, which checks for conflicts at commit. That is too late for a prepared
/// transaction.
fn check_replication(resource: &str, wsrep: Option<&str>) -> Result<(), Error> {
    match wsrep {
        Some("ON" | "1") => Err(Error::Configuration(format!(
            "the database of {resource} is a node of a Galera cluster (wsrep_on), which does \
             not support XA: use AT or TCC instead"
        ))),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names() -> Names {
        Names {
            cluster: format!("accede:{}:", "ab".repeat(16)),
            database: format!("{}:", "cd".repeat(16)),
        }
    }

    #[test]
    fn xa_name_fits_length_limits_and_foreign_names_are_rejected() {
        let xid = Xid::from_u64(u64::MAX >> 1).expect("not zero");
        let name = names().of(xid, u64::MAX);
        let text = name.to_string();
        let parts: Vec<&str> = text
            .split(',')
            .map(|part| part.trim_matches('\''))
            .collect();
        let [transaction, branch] = parts.as_slice() else {
            panic!("two parts: {text}");
        };
        assert!(transaction.len() <= 64 && branch.len() <= 64, "{text}");
        let read = |transaction: &str, branch: &str| {
            names().read(transaction.as_bytes(), branch.as_bytes())
        };
        assert_eq!(read(transaction, branch), Some((xid, name)));
        let other = "cd".repeat(15) + "ce:0000000000000001";
        for (transaction, branch) in [
            (*transaction, "1"),
            ("mine", *branch),
            (*transaction, other.as_str()),
            (*transaction, &branch.to_uppercase()),
        ] {
            assert_eq!(read(transaction, branch), None, "{transaction} {branch}");
        }
        assert_eq!(names().read(b"\xff", b""), None);
    }

    #[test]
    fn a_galera_node_is_refused() {
        for fine in [None, Some("OFF"), Some("0")] {
            check_replication("stock-db", fine).expect("no Galera");
        }
        let error = check_replication("stock-db", Some("ON")).expect_err("Galera");
        assert!(error.to_string().contains("Galera"), "{error}");
    }

    #[test]
    fn prepared_transaction_age_starts_when_first_seen() {
        let known = XaFacts::default();
        let age = |names: &[&str]| {
            let names: Vec<String> = names.iter().map(|&name| name.to_owned()).collect();
            known.ages(&names)
        };
        assert_eq!(age(&["a"]), [Duration::ZERO]);
        assert_eq!(age(&["a", "b"]).len(), 2);
        // A transaction that disappears is forgotten, so its age restarts if it returns.
        age(&["b"]);
        assert!(known.seen.lock().contains_key("b"));
        assert!(!known.seen.lock().contains_key("a"));
    }
}
