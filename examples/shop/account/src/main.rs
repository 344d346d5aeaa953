//! The account service, which keeps the customers' balances.

mod store;

use std::net::SocketAddr;

use accede::{Accede, propagate::IncomingXid};
use clap::Parser;
use shop_api::{
    mode::{self, ShopMode},
    service::{database_status, serve, start_logging},
    v1::{
        DebitRequest, DebitResponse,
        account_server::{Account, AccountServer},
    },
};
use tonic::{Request, Response, Status, service::Routes};

use store::Store;

/// The shop's account service.
#[derive(Parser)]
struct Options {
    /// Address to listen on.
    #[arg(long, env = "ACCOUNT_LISTEN", default_value = "127.0.0.1:8002")]
    listen: SocketAddr,
    /// postgres://user:password@host:port/database, mysql://… for MariaDB, or
    /// sqlite:///path/to/file.db.
    #[arg(long, env = "ACCOUNT_DATABASE_URL", hide_env_values = true)]
    database_url: String,
    /// Address of the transaction coordinator.
    #[arg(
        long,
        env = "ACCEDE_COORDINATOR",
        default_value = "http://127.0.0.1:7700"
    )]
    coordinator: String,
    /// Transaction mode: at, xa, tcc, saga, 3pc, mixed or message.
    #[arg(long, env = "SHOP_MODE", default_value = "at", value_parser = mode::parse)]
    mode: ShopMode,
}

#[derive(Debug, thiserror::Error)]
enum AccountError {
    #[error("not enough money: user {user} has {balance} cents, and the order costs {cents}")]
    NotEnoughMoney { user: i64, balance: i64, cents: i64 },
    #[error("user {0} does not exist")]
    UnknownUser(i64),
    #[error(transparent)]
    Database(#[from] sqlx::Error),
}

impl From<AccountError> for Status {
    fn from(error: AccountError) -> Self {
        match &error {
            AccountError::NotEnoughMoney { .. } => Self::failed_precondition(error.to_string()),
            AccountError::UnknownUser(_) => Self::not_found(error.to_string()),
            AccountError::Database(error) => database_status(error),
        }
    }
}

struct AccountService {
    store: Box<dyn Store>,
}

impl AccountService {
    async fn take(&self, user: i64, cents: i64) -> Result<i64, AccountError> {
        self.store.take(user, cents).await?.taken(user, cents)
    }
}

#[tonic::async_trait]
impl Account for AccountService {
    async fn debit(
        &self,
        request: Request<DebitRequest>,
    ) -> Result<Response<DebitResponse>, Status> {
        let DebitRequest { user, cents } = request.into_inner();
        if cents < 0 {
            return Err(Status::invalid_argument("cents must not be negative"));
        }
        let balance = self.take(user, cents).await?;
        tracing::info!(user, cents, balance, "taken");
        Ok(Response::new(DebitResponse { balance }))
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    start_logging();
    let options = Options::parse();
    let accede = Accede::builder("account").coordinator(options.coordinator);
    let (accede, store) = store::open(accede, &options.database_url, options.mode).await?;
    let account = AccountServer::new(AccountService { store });
    let routes = Routes::default().add_service(IncomingXid::strict(account));
    serve(routes, options.listen, accede).await?;
    Ok(())
}
