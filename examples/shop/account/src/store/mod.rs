//! Account storage, and how each mode updates it.
//!
//! | mode | money |
//! |---|---|
//! | at, xa | plain SQL, in [`branches`] |
//! | tcc, 3pc | reserved, in [`actions`] |
//! | message | updated by subscribers, in [`messages`] |
//! | saga | debited by a step, in [`actions`] |
//! | mixed | reserved with TCC, so money that may be rolled back cannot be spent |

mod actions;
mod branches;
mod messages;
mod sql;

use accede::{Accede, Builder};
use shop_api::{database::DatabaseKind, home::Home, mode::ShopMode, news};

use crate::AccountError;
use actions::Actions;

/// The database's resource name, which operators see.
const RESOURCE: &str = "account-db";

/// The result of a debit. All amounts are in cents.
#[derive(Debug)]
pub(crate) enum Outcome {
    Taken { left: i64 },
    NotEnough { balance: i64 },
    UnknownUser,
}

impl Outcome {
    /// Returns the remaining balance, or the reason why the debit was refused.
    pub(crate) fn taken(self, user: i64, cents: i64) -> Result<i64, AccountError> {
        match self {
            Self::Taken { left } => Ok(left),
            Self::NotEnough { balance } => Err(AccountError::NotEnoughMoney {
                user,
                balance,
                cents,
            }),
            Self::UnknownUser => Err(AccountError::UnknownUser(user)),
        }
    }
}

/// The database operations that the service needs.
#[tonic::async_trait]
pub(crate) trait Store: Send + Sync {
    /// Debits this amount, or nothing if the balance is too low.
    async fn take(&self, user: i64, cents: i64) -> sqlx::Result<Outcome>;
}

/// Starts Accede with the database at this URL, and creates the tables.
pub(crate) async fn open(
    accede: Builder,
    url: &str,
    mode: ShopMode,
) -> anyhow::Result<(Accede<()>, Box<dyn Store>)> {
    let kind = DatabaseKind::of(url)?;
    mode.check(kind).map_err(anyhow::Error::msg)?;
    let home = Home {
        resource: RESOURCE,
        kind,
        url,
        xa: mode == ShopMode::Xa,
    };
    let Actions {
        freeze,
        promise,
        take,
    } = Actions::of(kind);
    let accede = home.with(accede);
    let accede = match mode {
        ShopMode::At | ShopMode::Xa => accede,
        ShopMode::Tcc | ShopMode::Mixed => accede.agent(|agent| agent.tcc(RESOURCE, &freeze)),
        ShopMode::ThreePhase => accede.agent(|agent| agent.three_phase(RESOURCE, &promise)),
        ShopMode::Message => news::subscribe(accede, RESOURCE, &messages::subscribers(kind))?,
        ShopMode::Saga => accede.agent(|agent| agent.saga_step(RESOURCE, &take)),
    };
    let accede = accede.start().await?;
    home.create_tables(&accede, tables).await?;
    let store: Box<dyn Store> = match mode {
        // Saga steps and message subscribers are run by the coordinator, not through this store. In
        // those modes, direct gRPC calls are served as in AT.
        ShopMode::At | ShopMode::Xa | ShopMode::Saga | ShopMode::Message => {
            Box::new(home.branches(&accede)?)
        }
        ShopMode::Tcc | ShopMode::Mixed => Box::new(freeze),
        ShopMode::ThreePhase => Box::new(promise),
    };
    Ok((accede, store))
}

fn tables(kind: DatabaseKind) -> &'static str {
    match kind {
        DatabaseKind::Postgres => include_str!("../../migrations/postgres/0001_accounts.sql"),
        DatabaseKind::MariaDb | DatabaseKind::MySql => {
            include_str!("../../migrations/mariadb/0001_accounts.sql")
        }
        DatabaseKind::Sqlite => include_str!("../../migrations/sqlite/0001_accounts.sql"),
    }
}
