//! Runs the shop with services in languages other than Rust.

use std::{path::Path, process::Command};

use clap::ValueEnum;
use shop_api::{database::DatabaseKind, mode::ShopMode};

use crate::shop::Part;

/// The client library that the services use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Clients {
    /// Services for Apache Seata, in Java with AT.
    Seata,
    /// Services for DTM, in Go with TCC.
    Dtm,
    /// Services in Python, Node and Go, with AT through `accede proxy`.
    #[value(skip)]
    Polyglot,
    /// The same services, with held sessions in the proxies.
    #[value(skip)]
    Held,
}

impl Clients {
    pub(crate) fn mode(self) -> ShopMode {
        match self {
            Self::Seata | Self::Polyglot => ShopMode::At,
            Self::Dtm => ShopMode::Tcc,
            Self::Held => ShopMode::Xa,
        }
    }

    /// Returns the coordinator's flag that opens a port for Seata or DTM clients, or `None` if
    /// these clients need no extra port.
    pub(crate) fn flag(self) -> Option<&'static str> {
        match self {
            Self::Seata => Some("--seata-listen"),
            Self::Dtm => Some("--dtm-listen"),
            Self::Polyglot | Self::Held => None,
        }
    }

    /// Returns the SQL for the tables that these clients add to the order, stock and account
    /// databases.
    pub(crate) fn tables(self, kind: DatabaseKind) -> [&'static str; 3] {
        match self {
            Self::Seata => [include_str!("../../java/undo_log.sql"); 3],
            Self::Dtm => [include_str!("../../go/barrier.sql"); 3],
            Self::Polyglot | Self::Held if kind == DatabaseKind::Postgres => [
                include_str!("../../polyglot/schema/postgres/order.sql"),
                include_str!("../../polyglot/schema/postgres/stock.sql"),
                include_str!("../../polyglot/schema/postgres/account.sql"),
            ],
            Self::Polyglot | Self::Held => [
                include_str!("../../polyglot/schema/mariadb/order.sql"),
                include_str!("../../polyglot/schema/mariadb/stock.sql"),
                include_str!("../../polyglot/schema/mariadb/account.sql"),
            ],
        }
    }

    /// Returns the directory, next to the Rust binaries, in which `./dev demo` builds these
    /// services.
    pub(crate) fn folder(self) -> &'static str {
        match self {
            Self::Seata => "seata-shop",
            Self::Dtm => "dtm-shop",
            Self::Polyglot | Self::Held => "polyglot-shop",
        }
    }

    /// Returns the command that starts this service. The caller appends the listen address.
    pub(crate) fn command(self, programs: &Path, part: Part) -> Command {
        let folder = programs.join(self.folder());
        let mut command;
        match (self, part) {
            (Self::Seata, _) => {
                command = Command::new("java");
                let classes = format!("{0}:{0}/jars/*", folder.display());
                // Keep each JVM small, because four of them start concurrently.
                command
                    .args(["-Xmx256m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"])
                    .args(["-cp", &classes, "Shop", part.name()]);
            }
            (Self::Dtm, _) => {
                command = Command::new(folder.join("shop"));
                command.arg(part.name());
            }
            (Self::Polyglot | Self::Held, Part::Stock) => {
                command = Command::new("node");
                command.arg(folder.join("stock/main.js"));
            }
            (Self::Polyglot | Self::Held, Part::Account) => {
                command = Command::new(folder.join("account"))
            }
            (Self::Polyglot | Self::Held, _) => {
                command = Command::new(folder.join("order/bin/python"));
                command.args(["-m", "shop", part.name()]);
            }
        }
        command
    }
}
