//! Parses and validates the demo's command line.

use std::{fmt::Display, path::PathBuf, str::FromStr as _};

use clap::{
    CommandFactory as _, Parser,
    builder::{PossibleValuesParser, TypedValueParser},
    error::ErrorKind,
};
use shop_api::{database::DatabaseKind, mode::ShopMode};
use sqlx::{mysql::MySqlConnectOptions, postgres::PgConnectOptions, sqlite::SqliteConnectOptions};

use crate::{
    clients::Clients,
    scenarios::{self, Layout},
};

/// The mode of the proxies in which they hold sessions. The services have no such mode.
const HELD: &str = "held";

/// Runs the example shop and shows that its orders are atomic, even if a process is killed.
///
/// Starts a temporary PostgreSQL, MariaDB or MySQL server (SQLite needs none), the coordinator
/// and the shop's four services. Then runs the scenarios, checks after each one that stock and
/// money add up across all three databases, and cleans up.
#[derive(Debug, Parser)]
#[command(name = "./dev demo", version)]
pub(crate) struct Args {
    /// Database for the services. Defaults to the kind of your own database URLs, if given, and
    /// otherwise to PostgreSQL.
    #[arg(long, value_name = "KIND", value_parser = kind_names())]
    database: Option<DatabaseKind>,
    /// Transaction mode of the services. With --polyglot it is at or held, and held needs --polyglot.
    #[arg(long, value_name = "MODE", default_value = "at", value_parser = mode_names())]
    mode: String,
    /// Run services written for another coordinator, on PostgreSQL.
    #[arg(long, value_name = "KIND", conflicts_with_all = ["database", "mode", "cluster", "stop", "order_database_url", "stock_database_url", "account_database_url"])]
    clients: Option<Clients>,
    /// Run services in Python, Node and Go, each behind its own `accede proxy`. On PostgreSQL,
    /// the checkout follows, unless --scenario or --keep is given: see `./dev demo --checkout --help`.
    #[arg(long, conflicts_with_all = ["clients", "cluster", "gateway", "stop", "order_database_url", "stock_database_url", "account_database_url"])]
    polyglot: bool,
    /// Run three coordinators, and make the leader fail while customers place orders.
    #[arg(long, conflicts_with_all = ["keep", "stop"])]
    cluster: bool,
    /// Run two coordinators without disks, with their log on the demo's database server, and make
    /// the leader fail while customers place orders.
    #[arg(long, conflicts_with_all = ["cluster", "clients", "polyglot", "gateway", "keep", "stop", "order_database_url", "stock_database_url", "account_database_url"])]
    store: bool,
    /// Run the shop behind a gateway that begins and ends the transactions.
    #[arg(long, conflicts_with_all = ["mode", "clients", "cluster", "stop"])]
    gateway: bool,
    /// Print the result as JSON on the last line of stdout.
    #[arg(long)]
    pub(crate) json: bool,
    /// Leave the shop running at the end, and print its addresses and how to stop it.
    #[arg(long)]
    pub(crate) keep: bool,
    /// Stop the shop that --keep left running in this directory, and remove the directory.
    #[arg(long, value_name = "DIR", conflicts_with_all = ["database", "mode", "keep", "json", "reset", "scenario"])]
    pub(crate) stop: Option<PathBuf>,
    /// Drop the demo's existing tables from your own databases.
    #[arg(long)]
    pub(crate) reset: bool,
    /// Run only this scenario; may be repeated.
    #[arg(long, value_name = "NAME", value_parser = scenario_names())]
    pub(crate) scenario: Vec<String>,
    /// Use your own database for orders instead of a temporary one: postgres://…, mysql://… or
    /// sqlite://….
    #[arg(long, env = "ORDER_DATABASE_URL", hide_env_values = true)]
    order_database_url: Option<String>,
    /// Use your own database for stock.
    #[arg(long, env = "STOCK_DATABASE_URL", hide_env_values = true)]
    stock_database_url: Option<String>,
    /// Use your own database for accounts.
    #[arg(long, env = "ACCOUNT_DATABASE_URL", hide_env_values = true)]
    account_database_url: Option<String>,
}

/// Where the services keep their data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DatabaseUrls {
    pub(crate) order: String,
    pub(crate) stock: String,
    pub(crate) account: String,
}

/// The validated configuration that the demo runs with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Chosen {
    pub(crate) kind: DatabaseKind,
    pub(crate) mode: ShopMode,
    pub(crate) clients: Option<Clients>,
    pub(crate) layout: Layout,
    /// The user's own databases, if they were given.
    pub(crate) own: Option<DatabaseUrls>,
}

impl Chosen {
    pub(crate) fn mode_name(&self) -> &'static str {
        match self.clients {
            Some(Clients::Held) => HELD,
            _ => self.mode.name(),
        }
    }
}

fn kind_names() -> impl TypedValueParser<Value = DatabaseKind> {
    PossibleValuesParser::new(DatabaseKind::ALL.map(DatabaseKind::name)).map(|name| {
        DatabaseKind::ALL
            .into_iter()
            .find(|kind| kind.name() == name)
            .expect("the parser accepts only these names")
    })
}

fn mode_names() -> PossibleValuesParser {
    PossibleValuesParser::new(ShopMode::ALL.map(ShopMode::name).into_iter().chain([HELD]))
}

fn scenario_names() -> PossibleValuesParser {
    let all = ShopMode::ALL.into_iter().flat_map(|mode| {
        Layout::ALL
            .into_iter()
            .flat_map(move |layout| scenarios::of(mode, layout))
    });
    let names: std::collections::BTreeSet<_> = all.map(|scenario| scenario.name).collect();
    names.into()
}

fn usage_error(text: String) -> clap::Error {
    Args::command().error(ErrorKind::ValueValidation, text)
}

/// Returns the kind, host, port and name (or file) of the database at this URL.
fn place(
    name: &str,
    url: &str,
) -> Result<(DatabaseKind, String, u16, Option<String>), clap::Error> {
    // The error omits the URL, which may contain a password.
    let refuse = |error: &dyn Display| usage_error(format!("invalid {name}: {error}"));
    let kind = DatabaseKind::of(url).map_err(|error| refuse(&error))?;
    let (host, port, database) = match kind {
        DatabaseKind::Postgres => {
            let options = PgConnectOptions::from_str(url).map_err(|error| refuse(&error))?;
            let database = options.get_database().map(str::to_owned);
            (options.get_host().to_owned(), options.get_port(), database)
        }
        DatabaseKind::MariaDb | DatabaseKind::MySql => {
            let options = MySqlConnectOptions::from_str(url).map_err(|error| refuse(&error))?;
            let database = options.get_database().map(str::to_owned);
            (options.get_host().to_owned(), options.get_port(), database)
        }
        DatabaseKind::Sqlite => {
            let options = SqliteConnectOptions::from_str(url).map_err(|error| refuse(&error))?;
            let file = options.get_filename().display().to_string();
            (String::new(), 0, Some(file))
        }
    };
    Ok((kind, host, port, database))
}

impl Args {
    /// Held sessions behave like XA in what the scenarios share.
    fn mode(&self) -> ShopMode {
        ShopMode::of(&self.mode).unwrap_or(Clients::Held.mode())
    }

    fn clients(&self) -> Option<Clients> {
        match self.layout() {
            Layout::Proxies => Some(Clients::Polyglot),
            Layout::HeldProxies => Some(Clients::Held),
            _ => self.clients,
        }
    }

    pub(crate) fn layout(&self) -> Layout {
        match self {
            Self { cluster: true, .. } => Layout::Cluster,
            Self { store: true, .. } => Layout::Store,
            Self { gateway: true, .. } => Layout::Gateway,
            Self { polyglot: true, .. } if self.mode == HELD => Layout::HeldProxies,
            Self { polyglot: true, .. } => Layout::Proxies,
            _ => Layout::Plain,
        }
    }

    fn check_mode(&self) -> Result<(), clap::Error> {
        let kind = self.database.unwrap_or(DatabaseKind::Postgres);
        match (self.polyglot, self.mode.as_str()) {
            (true, _) if kind == DatabaseKind::Sqlite => Err(usage_error(
                "accede proxy needs a database server; use --database postgres, mariadb or mysql"
                    .to_owned(),
            )),
            (true, HELD) if kind != DatabaseKind::Postgres => Err(usage_error(format!(
                "accede proxy holds sessions only on PostgreSQL; on {}, use --mode at",
                kind.name()
            ))),
            (false, HELD) => Err(usage_error(
                "mode held is a mode of accede proxy; add --polyglot".to_owned(),
            )),
            (true, "at" | HELD) | (false, _) => Ok(()),
            (true, mode) => Err(usage_error(format!(
                "--polyglot has no mode {mode}; expected at or held"
            ))),
        }
    }

    fn check_scenarios(&self) -> Result<(), clap::Error> {
        let known: Vec<&str> = scenarios::of(self.mode(), self.layout())
            .iter()
            .map(|one| one.name)
            .collect();
        match self
            .scenario
            .iter()
            .find(|name| !known.contains(&name.as_str()))
        {
            None => Ok(()),
            Some(name) => Err(usage_error(format!(
                "mode {} has no scenario {name}; expected one of {}",
                self.mode,
                known.join(", ")
            ))),
        }
    }

    /// Validates the arguments. If the user gives database URLs, there must be three different ones
    /// of the same kind.
    pub(crate) fn chosen(&self) -> Result<Chosen, clap::Error> {
        self.check_mode()?;
        self.check_scenarios()?;
        let given = [
            ("ORDER_DATABASE_URL", &self.order_database_url),
            ("STOCK_DATABASE_URL", &self.stock_database_url),
            ("ACCOUNT_DATABASE_URL", &self.account_database_url),
        ];
        let (Some(order), Some(stock), Some(account)) = (
            self.order_database_url.clone(),
            self.stock_database_url.clone(),
            self.account_database_url.clone(),
        ) else {
            let missing: Vec<&str> = given
                .iter()
                .filter(|(_, url)| url.is_none())
                .map(|(name, _)| *name)
                .collect();
            if missing.len() < given.len() {
                return Err(usage_error(format!(
                    "set all three database URLs or none; missing: {}",
                    missing.join(" and ")
                )));
            }
            if self.reset {
                return Err(usage_error(
                    "--reset applies only to your own databases: set ORDER_DATABASE_URL, \
                     STOCK_DATABASE_URL and ACCOUNT_DATABASE_URL"
                        .to_owned(),
                ));
            }
            let kind = self.database.unwrap_or(DatabaseKind::ALL[0]);
            if self.store && kind == DatabaseKind::Sqlite {
                return Err(usage_error(
                    "--store needs a database server; use --database postgres, mariadb or mysql"
                        .to_owned(),
                ));
            }
            self.mode().check(kind).map_err(usage_error)?;
            return Ok(Chosen {
                kind,
                mode: self.clients.map_or(self.mode(), Clients::mode),
                clients: self.clients(),
                layout: self.layout(),
                own: None,
            });
        };
        let mut places = Vec::new();
        for (name, url) in given {
            places.push(place(name, url.as_deref().unwrap_or_default())?);
        }
        if places[0] == places[1] || places[1] == places[2] || places[0] == places[2] {
            return Err(usage_error(
                "the URLs must name three different databases: the demo shows a transaction \
                 that spans three"
                    .to_owned(),
            ));
        }
        let kind = self.database.unwrap_or(places[0].0);
        // MySQL and MariaDB use the same URL scheme.
        let of_url = match kind {
            DatabaseKind::MySql => DatabaseKind::MariaDb,
            kind => kind,
        };
        let mut others = given.iter().zip(&places);
        if let Some(((name, _), _)) = others.find(|(_, place)| place.0 != of_url) {
            return Err(usage_error(format!(
                "{name} is not a {} URL: all three databases must be of the same kind",
                kind.name()
            )));
        }
        self.mode().check(kind).map_err(usage_error)?;
        let own = Some(DatabaseUrls {
            order,
            stock,
            account,
        });
        Ok(Chosen {
            kind,
            mode: self.mode(),
            clients: None,
            layout: self.layout(),
            own,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(args: &[&str]) -> Result<Chosen, String> {
        Args::try_parse_from([&["demo"], args].concat())
            .and_then(|args| args.chosen())
            .map_err(|error| {
                assert_eq!(error.exit_code(), 2);
                error.to_string()
            })
    }

    #[test]
    fn invalid_arguments_are_explained_and_valid_ones_accepted() {
        let own = |order, stock, account| {
            [
                "--order-database-url",
                order,
                "--stock-database-url",
                stock,
                "--account-database-url",
                account,
            ]
        };
        let three = own("postgres://h/a", "postgres://h/b", "postgres://h/c");
        let mismatch = [&["--database", "mariadb"][..], &three].concat();
        let cases: [(&[&str], &str); 24] = [
            (
                &["--store", "--database", "sqlite"],
                "needs a database server",
            ),
            (&["--store", "--cluster"], "cannot be used with"),
            (&["--store", "--scenario", "disk-wiped"], "has no scenario"),
            (&["--mode", "held"], "add --polyglot"),
            (&["--polyglot", "--mode", "xa"], "expected at or held"),
            (
                &["--polyglot", "--database", "mysql", "--mode", "held"],
                "only on PostgreSQL; on mysql, use --mode at",
            ),
            (
                &["--polyglot", "--database", "sqlite"],
                "needs a database server",
            ),
            (&["--scenario", "proxy-killed"], "has no scenario"),
            (&["--clients", "dtm", "--mode", "at"], "cannot be used with"),
            (&["--mode", "nonsense"], "at, xa, tcc, saga, 3pc, mixed"),
            (
                &["--mode", "xa", "--database", "sqlite"],
                "SQLite cannot prepare a transaction",
            ),
            (
                &["--mode", "3pc", "--database", "sqlite"],
                "its file belongs to one process",
            ),
            (
                &["--mode", "mixed", "--database", "sqlite"],
                "mode mixed is not supported on sqlite: orders are saved with XA",
            ),
            (&["--scenario", "nonsense"], "crossing-orders"),
            (
                &["--database", "oracle"],
                "postgres, mariadb, mysql, sqlite",
            ),
            (&["--stop", "/tmp/x", "--keep"], "cannot be used with"),
            (&["--reset"], "--reset applies only to your own databases"),
            (
                &["--stock-database-url", "postgres://h/a"],
                "missing: ORDER_DATABASE_URL and ACCOUNT_DATABASE_URL",
            ),
            (
                &own("postgres://h/a", "postgres://h/b", "postgres://h/a"),
                "different",
            ),
            (
                &own("oracle://h/a", "postgres://h/b", "postgres://h/c"),
                "invalid ORDER_DATABASE_URL: expected postgres://",
            ),
            (
                &own("postgres://h/a", "mysql://h/b", "postgres://h/c"),
                "STOCK_DATABASE_URL is not a postgres URL",
            ),
            (
                &own("sqlite:///a.db", "sqlite:///b.db", "sqlite:///a.db"),
                "different",
            ),
            (&mismatch, "ORDER_DATABASE_URL is not a mariadb URL"),
            (&["extra"], "unexpected argument"),
        ];
        for (args, expected) in cases {
            let error = parse(args).unwrap_err();
            assert!(error.contains(expected), "{args:?}: {error}");
        }
        for (args, kind, has_own) in [
            (&["--keep", "--json"][..], DatabaseKind::Postgres, false),
            (
                &["--database", "mariadb", "--mode", "mixed"],
                DatabaseKind::MariaDb,
                false,
            ),
            (
                &["--database", "sqlite", "--mode", "saga"],
                DatabaseKind::Sqlite,
                false,
            ),
            (&three, DatabaseKind::Postgres, true),
            (
                &own("mysql://h/a", "mysql://h/b", "mariadb://h/c"),
                DatabaseKind::MariaDb,
                true,
            ),
            (
                &own("sqlite:///a.db", "sqlite:///b.db", "sqlite:///c.db"),
                DatabaseKind::Sqlite,
                true,
            ),
        ] {
            let chosen = parse(args).unwrap();
            assert_eq!((chosen.kind, chosen.own.is_some()), (kind, has_own));
        }
    }
}
