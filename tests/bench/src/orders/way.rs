//! The variants of placing an order that are compared. The command line calls them ways.

use std::fmt;

use anyhow::ensure;
use clap::ValueEnum;
use serde::Serialize;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Way {
    /// Three local transactions, not atomic.
    Plain,
    /// Two-phase commit by hand, with its decision in a fourth database.
    XaByHand,
    /// Accede's AT on one node.
    At,
    /// Accede's AT on one node, with escrow on the stock and the districts' counters.
    AtEscrow,
    /// Accede's AT on three nodes.
    AtCluster,
    /// Accede's XA on one node.
    Xa,
    /// Accede's XA on three nodes.
    XaCluster,
    /// Accede's AT through a proxy beside each service, on one node.
    AtProxy,
    /// Held sessions in a proxy beside each service, on one node.
    Held,
    /// Three local transactions in Java, not atomic.
    JavaPlain,
    /// Seata's AT with its Java client 2.6.0, on its server 2.0.0 with a PostgreSQL store.
    Seata,
    /// Services with Seata's Java client, on one node of Accede.
    SeataOnAccede,
}

/// The component that decides a variant's transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decider {
    Uncoordinated,
    Database,
    Node,
    Cluster,
    Seata,
}

impl Way {
    /// Returns the chosen variants with their plain SQL baselines, or all that can run if none was
    /// chosen.
    pub(super) fn with_baselines(
        chosen: &[Self],
        on_external_servers: bool,
    ) -> anyhow::Result<Vec<Self>> {
        ensure!(
            !(on_external_servers && chosen.contains(&Self::Seata)),
            "the way seata runs in its own network namespace, which cannot reach your servers; leave it out"
        );
        let is_wanted = |way: &Self| match chosen {
            [] => !(on_external_servers && *way == Self::Seata),
            _ => chosen
                .iter()
                .any(|one| one == way || one.baseline() == *way),
        };
        Ok(Self::value_variants()
            .iter()
            .copied()
            .filter(is_wanted)
            .collect())
    }

    pub(super) fn is_java(self) -> bool {
        matches!(self, Self::JavaPlain | Self::Seata | Self::SeataOnAccede)
    }

    /// Returns the plain SQL variant in the same language.
    pub(super) fn baseline(self) -> Self {
        if self.is_java() {
            Self::JavaPlain
        } else {
            Self::Plain
        }
    }

    pub(super) fn decider(self) -> Decider {
        match self {
            Self::Plain | Self::JavaPlain => Decider::Uncoordinated,
            Self::XaByHand => Decider::Database,
            Self::At
            | Self::AtEscrow
            | Self::Xa
            | Self::AtProxy
            | Self::Held
            | Self::SeataOnAccede => Decider::Node,
            Self::AtCluster | Self::XaCluster => Decider::Cluster,
            Self::Seata => Decider::Seata,
        }
    }

    /// The flags of the services' proxies, if they have any.
    pub(super) fn proxy_flags(self) -> Option<&'static str> {
        match self {
            Self::AtProxy => Some("--mode at"),
            Self::Held => Some("--mode held"),
            _ => None,
        }
    }

    /// Whether each local transaction is prepared, so that the next one cannot see its rows.
    pub(super) fn prepares_each(self) -> bool {
        matches!(self, Self::XaByHand | Self::Xa | Self::XaCluster)
    }

    /// Whether the services use Accede's agent, as a library or in a proxy.
    pub(super) fn has_agent(self) -> bool {
        !self.is_java() && matches!(self.decider(), Decider::Node | Decider::Cluster)
    }
}

impl fmt::Display for Way {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&name(self))
    }
}

/// The name of a value on the command line.
pub(super) fn name(value: &impl ValueEnum) -> String {
    let value = value.to_possible_value();
    value
        .map(|value| value.get_name().to_owned())
        .unwrap_or_default()
}
