//! The SQL that prepares a database for this process, and notices when that is lost.

use std::time::Duration;

use accede_rm_agent::{proxied::development::CAPTURE_FUNCTIONS, schema};
use tokio::time::timeout;
use uuid::Uuid;

use super::session::{Cause, Session, SqlError};
use crate::schema::sentence;

/// The name of this process's agents, as it appears in the relay's lease.
pub(super) const AGENT: &str = "accede-dev";

/// How long a statement waits for a lock. It is below PostgreSQL's default `deadlock_timeout`, so
/// that a test's TRUNCATE is never the victim.
pub(super) const LOCK_TIMEOUT: Duration = Duration::from_millis(250);

/// How long creating Accede's tables may take, which open transactions can block.
const CREATE_TIMEOUT: Duration = Duration::from_secs(20);

/// Captures each table in a transaction of its own, and skips those that a client has locked.
const CAPTURE: &str = "
DO $$ DECLARE
  wanted record;
BEGIN
  FOR wanted IN SELECT name, needs FROM accede_capture.tables WHERE needs IS NOT NULL LOOP
    BEGIN
      EXECUTE format('SELECT accede_capture.%I($1)', wanted.needs) USING wanted.name;
    EXCEPTION WHEN lock_not_available OR deadlock_detected OR undefined_table THEN
    END;
    COMMIT;
  END LOOP;
END $$";

/// What a database has.
pub(super) struct Contents {
    pub(super) has_own_tables: bool,
    pub(super) has_undo_log: bool,
    pub(super) has_tables: bool,
}

/// Texts that change with a part of the database.
pub(super) struct Fingerprints {
    /// Of Accede's tables and functions, and the rows that its agent needs.
    pub(super) own: String,
    /// Of all tables and triggers.
    pub(super) tables: String,
}

impl Session {
    pub(super) async fn contents(&mut self) -> Result<Contents, SqlError> {
        let [own, undo_log, any] = self.values(self.dialect().contents).await?;
        Ok(Contents {
            has_own_tables: own == "t",
            has_undo_log: undo_log == "t",
            has_tables: any == "t",
        })
    }

    pub(super) async fn fingerprints(&mut self) -> Result<Fingerprints, SqlError> {
        let [own, tables] = self.values(self.dialect().fingerprints).await?;
        Ok(Fingerprints { own, tables })
    }

    /// MySQL has no function that tells, but its own error names the missing privilege.
    pub(super) async fn check_may_create(&mut self) -> Result<(), String> {
        if matches!(self, Self::MySql(_)) {
            return Ok(());
        }
        let sql = "SELECT has_schema_privilege(current_schema(), 'CREATE'), quote_ident(user), \
                   quote_ident(current_database())";
        match self.values(sql).await? {
            [may, _, _] if may == "t" => Ok(()),
            [_, role, database] => Err(format!(
                "the role {role} cannot create Accede's tables in it; as a superuser, run ALTER \
                 DATABASE {database} OWNER TO {role}, or GRANT CREATE ON SCHEMA public TO {role}"
            )),
        }
    }

    /// Makes this session the only one of any `accede dev` that serves the database. It changes
    /// nothing in the database.
    ///
    /// # Errors
    /// If the database belongs to a real coordinator, or to another development one that is running.
    pub(super) async fn take_over(&mut self, cluster: Uuid) -> Result<(), String> {
        for meta in self.rows(self.dialect().metas).await?.concat() {
            let owner = self.values(&format!("SELECT cluster_id FROM {meta}")).await;
            let [owner] = owner.map_err(|error| {
                format!(
                    "it may belong to another coordinator, and {meta} cannot be read: {}; use \
                     another database, or a role that may read that table",
                    error.message
                )
            })?;
            if !owner.is_empty() && owner != cluster.to_string() {
                return Err(format!(
                    "it belongs to the coordinator of cluster {owner}, so it was left as it is; \
                     use another database. If it is only a copy, run UPDATE {meta} SET \
                     cluster_id = NULL in it"
                ));
            }
        }
        match self.values(self.dialect().take_over).await {
            Ok([taken]) if taken != "0" => Ok(()),
            Err(error) if error.cause != Cause::Locked => Err(error.message),
            _ => Err(
                "another accede dev serves it; stop that one, or use another database".to_owned(),
            ),
        }
    }

    /// Fails if an agent of another process is sending messages. Those of a plain `accede dev` share
    /// this coordinator's cluster id, but take no advisory lock.
    pub(super) async fn check_no_other_agent(&mut self) -> Result<(), String> {
        let now = self.dialect().now;
        let sql = format!(
            "SELECT name FROM accede_relay
             WHERE until > {now} AND concat(name, '@') NOT LIKE '{AGENT}@%'"
        );
        match self.values(&sql).await {
            Ok([agent]) if !agent.is_empty() => Err(format!(
                "the proxy or agent {agent:?} serves it; stop that, or use another database. If \
                 it was killed, try again in 10 s"
            )),
            Err(error) if error.cause != Cause::NoTable => Err(error.message),
            _ => Ok(()),
        }
    }

    /// Whether there are unsent messages or unfinished branches that this process could take on.
    pub(super) async fn has_work(&mut self, cluster: Uuid) -> Result<bool, SqlError> {
        let sql = format!(
            "SELECT 1 FROM accede_meta WHERE coalesce(cluster_id = '{cluster}', true)
             AND (EXISTS (SELECT 1 FROM accede_outbox) OR EXISTS ({}))",
            (self.dialect().branches)(cluster)
        );
        match self.rows(&sql).await {
            Err(error) if matches!(error.cause, Cause::NoTable | Cause::NoPrivilege) => Ok(false),
            found => Ok(!found?.is_empty()),
        }
    }

    /// Creates or repairs Accede's tables, and what the capture needs apart from its triggers.
    pub(super) async fn create_tables(&mut self, url: &str, captures: bool) -> Result<(), String> {
        if !self.contents().await?.has_own_tables {
            self.check_may_create().await?;
        }
        let created = timeout(CREATE_TIMEOUT, schema::create(url)).await;
        let blocked = "an open transaction keeps Accede's tables locked; end it";
        let created = created.map_err(|_| blocked)?;
        created.map_err(|error| sentence(&error))?;
        self.install_capture(captures).await
    }

    /// Like [`Self::create_tables`], for tables that this coordinator has used before. Its prepared
    /// branches would block a repair, and end only once the database has an agent again.
    pub(super) async fn repair_tables(
        &mut self,
        url: &str,
        captures: bool,
        cluster: Uuid,
    ) -> Result<(), String> {
        if self.contents().await?.has_undo_log {
            let branches = self.rows(&(self.dialect().branches)(cluster)).await?;
            if branches.iter().any(|branch| !branch[1].is_empty()) {
                return self.install_capture(captures).await;
            }
        }
        self.create_tables(url, captures).await
    }

    async fn install_capture(&mut self, captures: bool) -> Result<(), String> {
        if captures {
            let sql = format!("SET LOCAL lock_timeout = '5s'; {CAPTURE_FUNCTIONS}");
            let created = self.rows(&sql).await;
            created.map_err(|error| format!("installing the capture failed: {}", error.message))?;
        }
        Ok(())
    }

    /// Captures the tables that are new. Returns false if some were locked.
    pub(super) async fn capture(&mut self) -> Result<bool, SqlError> {
        self.rows(CAPTURE).await?;
        let left = "SELECT FROM accede_capture.tables WHERE needs IS NOT NULL";
        Ok(self.rows(left).await?.is_empty())
    }
}
