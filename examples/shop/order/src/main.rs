//! The order service, which records what customers ordered and paid.

mod store;

use std::{net::SocketAddr, sync::Arc};

use accede::{Accede, propagate::IncomingXid};
use clap::Parser;
use shop_api::{
    mode::{self, ShopMode},
    service::{database_status, serve, start_logging},
    v1::{
        CreateOrderRequest, CreateOrderResponse,
        orders_server::{Orders, OrdersServer},
    },
};
use tonic::{Request, Response, Status, service::Routes};

use store::Store;

/// The maximum number of items in an order, which bounds the size of its transaction.
const MAX_ITEMS: usize = 100;
const MAX_REFERENCE_BYTES: usize = 200;

/// The shop's order service.
#[derive(Parser)]
struct Options {
    /// Address to listen on.
    #[arg(long, env = "ORDER_LISTEN", default_value = "127.0.0.1:8003")]
    listen: SocketAddr,
    /// postgres://user:password@host:port/database, mysql://… for MariaDB, or
    /// sqlite:///path/to/file.db.
    #[arg(long, env = "ORDER_DATABASE_URL", hide_env_values = true)]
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
enum OrderError {
    #[error("order {0:?} already exists")]
    Exists(String),
    #[error("{0}")]
    Invalid(&'static str),
    #[error(transparent)]
    Database(#[from] sqlx::Error),
}

impl From<OrderError> for Status {
    fn from(error: OrderError) -> Self {
        match &error {
            OrderError::Exists(_) => Self::already_exists(error.to_string()),
            OrderError::Invalid(_) => Self::invalid_argument(error.to_string()),
            OrderError::Database(error) => database_status(error),
        }
    }
}

struct OrderService {
    store: Box<dyn Store>,
}

impl OrderService {
    async fn save_order(&self, order: &Arc<CreateOrderRequest>) -> Result<i64, OrderError> {
        let written = self.store.save_order(order).await?;
        written.ok_or_else(|| OrderError::Exists(order.reference.clone()))
    }
}

fn check(order: &CreateOrderRequest) -> Result<(), OrderError> {
    let Some(wrong) = [
        (order.reference.is_empty(), "the order needs a reference"),
        (
            order.reference.len() > MAX_REFERENCE_BYTES,
            "the reference is longer than 200 bytes",
        ),
        (order.items.is_empty(), "the order has no items"),
        (
            order.items.len() > MAX_ITEMS,
            "the order has more than 100 items",
        ),
        (
            order.items.iter().any(|item| item.count < 1),
            "count must be at least 1",
        ),
        (order.paid < 0, "paid must not be negative"),
    ]
    .into_iter()
    .find_map(|(is_wrong, text)| is_wrong.then_some(text)) else {
        return Ok(());
    };
    Err(OrderError::Invalid(wrong))
}

#[tonic::async_trait]
impl Orders for OrderService {
    async fn create(
        &self,
        request: Request<CreateOrderRequest>,
    ) -> Result<Response<CreateOrderResponse>, Status> {
        let order = Arc::new(request.into_inner());
        check(&order)?;
        let id = self.save_order(&order).await?;
        tracing::info!(order = id, reference = order.reference, "order saved");
        Ok(Response::new(CreateOrderResponse { order: id }))
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    start_logging();
    let options = Options::parse();
    let accede = Accede::builder("order").coordinator(options.coordinator);
    let (accede, store) = store::open(accede, &options.database_url, options.mode).await?;
    let orders = OrdersServer::new(OrderService { store });
    let routes = Routes::default().add_service(IncomingXid::strict(orders));
    serve(routes, options.listen, accede).await?;
    Ok(())
}
