//! A service's database, owned by an ordinary role, and the proxy in front of it.

use accede_proto::Xid;
use accede_rm_agent::schema;
use accede_test_servers::{
    postgres::{self, Postgres},
    until,
};
use anyhow::{Result, ensure};

use crate::{
    client::Client,
    fixture::{Fixture, MARKED, Proxy, port_and_database},
};

/// The service's role.
pub(super) const ROLE: &str = "held_app";

/// After this failure, a local transaction may roll back its writes, provided that it is repeated.
pub(super) const CONFLICT: &str = "WITH attempt AS (SELECT conflict()) SELECT * FROM attempt";
/// Stands for a retry that finds nothing to do. It shares a name with [`CONFLICT`], and so counts
/// whatever else the lost work did.
pub(super) const REPEAT: &str = "WITH attempt AS (SELECT 1) SELECT * FROM attempt";

/// Tests share a server, so another one may be creating these at the same time.
const ROLES: &str = "DO $$ BEGIN
    CREATE ROLE held_reader;
    CREATE ROLE held_app LOGIN PASSWORD 'secret' IN ROLE held_reader;
    CREATE ROLE held_stranger LOGIN PASSWORD 'secret';
EXCEPTION WHEN duplicate_object OR unique_violation THEN END $$";

/// Its locks also show that nothing is held anymore.
const RESET: &str = "TRUNCATE t, child, stamped, keyless, job RESTART IDENTITY;
    ALTER SEQUENCE numbers RESTART; DROP TABLE IF EXISTS made";

pub(super) fn is_long() -> bool {
    accede_tests::setting("ACCEDE_TEST_LONG", 0) == 1
}

/// The seeds to run: `ACCEDE_TEST_SEED` alone, or `ACCEDE_TEST_SEEDS` of them.
pub(super) fn seeds(usually: u64, if_long: u64) -> std::ops::RangeInclusive<u64> {
    let count = if is_long() { if_long } else { usually };
    match accede_tests::setting("ACCEDE_TEST_SEED", 0) {
        0 => 1..=accede_tests::setting("ACCEDE_TEST_SEEDS", count),
        seed => seed..=seed,
    }
}

pub(super) struct Database {
    /// For the proxy, with the service's role.
    pub(super) url: String,
    /// With a superuser.
    pub(super) admin_url: String,
    port: u16,
    name: String,
}

impl Database {
    pub(super) async fn new() -> Result<Self> {
        Self::install(postgres::database().await).await
    }

    pub(super) async fn on(server: &Postgres, name: &str) -> Result<Self> {
        let port = port_and_database(&server.url(name))?.0;
        let mut admin = Client::connect(port, "postgres", "").await?;
        admin.ok(&[&format!("CREATE DATABASE {name}")]).await?;
        Self::install(server.url(name)).await
    }

    /// Hands an empty database to the service's role, which creates its tables and Accede's.
    async fn install(admin_url: String) -> Result<Self> {
        let (port, name) = port_and_database(&admin_url)?;
        let owner = format!("ALTER DATABASE {name} OWNER TO {ROLE}");
        let database = Self {
            url: admin_url.replace("postgres@", &format!("{ROLE}@")),
            admin_url,
            port,
            name,
        };
        let mut admin = database.client_as("postgres", "").await?;
        admin.ok(&[ROLES, &owner]).await?;
        let tables = include_str!("schema.sql");
        database.client().await?.ok(&[tables]).await?;
        schema::create(&database.url).await?;
        Ok(database)
    }

    /// Prepares the database for a proxy in AT mode, which undoes rows as a superuser.
    pub(super) async fn capture(&mut self) -> Result<()> {
        self.url.clone_from(&self.admin_url);
        schema::capture(&self.url, &[]).await?;
        Ok(())
    }

    /// Removes or restores the parts of the schema with which a local commit needs the database's
    /// answer: deferrable constraints, and a function that changes a setting for the session.
    pub(super) async fn allow_postponed_commits(&self, allows: bool) -> Result<()> {
        let (key, unique) = if allows {
            ("", "")
        } else {
            ("DEFERRABLE INITIALLY DEFERRED", "DEFERRABLE")
        };
        let alter = format!(
            "ALTER TABLE child DROP CONSTRAINT child_t_fkey, DROP CONSTRAINT child_u_key;
             ALTER TABLE child ADD FOREIGN KEY (t) REFERENCES t {key}, ADD UNIQUE (u) {unique};
             CREATE OR REPLACE FUNCTION enter(who text) RETURNS text RETURN set_config('my.user', who, {allows})"
        );
        self.client().await?.ok(&[&alter]).await
    }

    /// Connects without a proxy.
    pub(super) async fn client(&self) -> Result<Client> {
        self.client_as(ROLE, "").await
    }

    pub(super) async fn client_as(&self, role: &str, options: &str) -> Result<Client> {
        Client::connect_as(role, self.port, &self.name, options).await
    }
}

pub(super) struct Service {
    pub(super) f: Fixture,
    pub(super) database: Database,
    pub(super) proxy: Proxy,
    /// A connection without the proxy.
    pub(super) direct: Client,
}

impl Service {
    pub(super) async fn new(flags: &[&str]) -> Result<Self> {
        Self::on(Database::new().await?, flags).await
    }

    pub(super) async fn on(database: Database, flags: &[&str]) -> Result<Self> {
        let f = Fixture::bare(database.admin_url.clone()).await?;
        Ok(Self {
            proxy: f.held_proxy(&database.url, flags).await?,
            direct: database.client().await?,
            f,
            database,
        })
    }

    /// Empties the tables.
    pub(super) async fn reset(&mut self) -> Result<()> {
        self.direct.ok(&[RESET]).await
    }
}

impl Fixture {
    /// Starts a proxy that is held and waits long for locks, unless the flags say otherwise.
    pub(super) async fn held_proxy(&self, url: &str, flags: &[&str]) -> Result<Proxy> {
        let defaults = [["--mode", "held"], ["--lock-wait", "30s"]];
        let missing = defaults.iter().filter(|[flag, _]| !flags.contains(flag));
        let all: Vec<&str> = missing.flatten().chain(flags).copied().collect();
        self.proxy_to(url, &all).await
    }
}

impl Proxy {
    /// Connects with the service's role.
    pub(super) async fn app(&self) -> Result<Client> {
        Client::connect_as(ROLE, self.port, &self.database, "").await
    }

    /// The same for a client whose writes without an XID are ordinary.
    pub(super) async fn marked_app(&self) -> Result<Client> {
        Client::connect_as(ROLE, self.port, &self.database, MARKED).await
    }

    pub(super) async fn app_in(&self, xid: Xid) -> Result<Client> {
        let mut client = self.app().await?;
        client.set(xid).await?;
        Ok(client)
    }

    /// Waits until the metrics have this line, after the prefix `accede_proxy_`.
    pub(super) async fn until_metric(&self, line: &str) -> Result<()> {
        until(async || {
            let metrics = self.get("metrics").await?;
            let is_there = metrics.contains(&format!("\naccede_proxy_{line}\n"));
            ensure!(is_there, "{line} is not in {metrics}");
            Ok(())
        })
        .await
    }
}

impl Client {
    /// Runs a statement that returns one value.
    pub(super) async fn value(&mut self, sql: &str) -> Result<String> {
        let answer = self.run(sql).await?;
        let row = answer.strip_prefix("row ");
        match row.and_then(|row| row.split_once(", ")) {
            Some((value, _)) => Ok(value.to_owned()),
            None => anyhow::bail!("{sql}: {answer}: {}", self.error),
        }
    }

    /// The ids in the table `t`, such as `{1,2}`.
    pub(super) async fn ids(&mut self) -> Result<String> {
        self.value("SELECT ARRAY(SELECT id FROM t ORDER BY id)")
            .await
    }
}
