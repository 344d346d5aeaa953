//! The front service, where customers place orders.
//!
//! It has no database. One attribute on `place_order` makes the work of all three services atomic.
//! The variants for sagas and mixed modes are in separate modules.

mod message;
mod mixed;
mod observer;
mod saga;

use std::{net::SocketAddr, time::Duration};

use accede::{
    Accede,
    client::{self, SagaError, SessionStatus, TransactionClient, current_xid},
    propagate::{IncomingXid, StrictGrpcXid},
    transaction,
};
use clap::Parser;
use shop_api::{
    mode::{self, ShopMode},
    service::{asked_to_stop, start_logging},
    v1::{
        CreateOrderRequest, DebitRequest, DeductRequest, PlaceOrderRequest, PlaceOrderResponse,
        account_client::AccountClient,
        front_server::{Front, FrontServer},
        orders_client::OrdersClient,
        stock_client::StockClient,
    },
};
use tonic::{
    Request, Response, Status,
    transport::{Channel, Endpoint, Server},
};
use tonic_health::{ServingStatus, server::HealthReporter};

use observer::Observer;

/// The shop's front service.
#[derive(Parser)]
struct Options {
    /// Address to listen on.
    #[arg(long, env = "FRONT_LISTEN", default_value = "127.0.0.1:8000")]
    listen: SocketAddr,
    /// Address of the stock service.
    #[arg(long, env = "STOCK_URL", default_value = "http://127.0.0.1:8001")]
    stock: Endpoint,
    /// Address of the account service.
    #[arg(long, env = "ACCOUNT_URL", default_value = "http://127.0.0.1:8002")]
    account: Endpoint,
    /// Address of the order service.
    #[arg(long, env = "ORDER_URL", default_value = "http://127.0.0.1:8003")]
    orders: Endpoint,
    /// Address of the transaction coordinator.
    #[arg(
        long,
        env = "ACCEDE_COORDINATOR",
        default_value = "http://127.0.0.1:7700"
    )]
    coordinator: String,
    /// Transaction mode, which must match that of the services: at, xa, tcc, saga, 3pc, mixed or
    /// message.
    #[arg(long, env = "SHOP_MODE", default_value = "at", value_parser = mode::parse)]
    mode: ShopMode,
    /// Let an order name an observer, which is notified of each step and can pause the order. For
    /// demos.
    #[arg(long)]
    allow_observers: bool,
    /// Register as the service "front", and join the transactions of incoming requests.
    #[arg(long)]
    behind_gateway: bool,
}

#[derive(Debug, thiserror::Error)]
enum ShopError {
    #[error("{}", .0.message())]
    Service(#[from] Status),
    #[error(transparent)]
    Transaction(#[from] accede::Error),
    #[error(transparent)]
    Saga(#[from] SagaError),
}

/// For the modes that use the client directly.
impl From<client::Error> for ShopError {
    fn from(error: client::Error) -> Self {
        Self::Transaction(error.into())
    }
}

impl From<ShopError> for Status {
    fn from(error: ShopError) -> Self {
        match error {
            ShopError::Service(status) => Self::new(status.code(), status.message()),
            ShopError::Transaction(error) => error.into(),
            ShopError::Saga(error) => saga::status(error),
        }
    }
}

/// The front's clients for the services: tonic clients that propagate the transaction, and roll it
/// back if a call fails.
struct Shop {
    transactions: TransactionClient,
    stock: StockClient<StrictGrpcXid<Channel>>,
    account: AccountClient<StrictGrpcXid<Channel>>,
    orders: OrdersClient<StrictGrpcXid<Channel>>,
    mode: ShopMode,
    allow_observers: bool,
}

impl Shop {
    fn new(options: Options, transactions: TransactionClient) -> Self {
        let channel = |endpoint: Endpoint| StrictGrpcXid::new(endpoint.connect_lazy());
        Self {
            transactions,
            stock: StockClient::new(channel(options.stock)),
            account: AccountClient::new(channel(options.account)),
            orders: OrdersClient::new(channel(options.orders)),
            mode: options.mode,
            allow_observers: options.allow_observers,
        }
    }
}

/// `Ok` commits in all three services; any `Err` undoes whatever they did.
#[transaction(name = "place-order", timeout = "20s")]
async fn place_order(
    shop: &Shop,
    order: PlaceOrderRequest,
    observer: &mut Observer,
) -> Result<PlaceOrderResponse, ShopError> {
    let mut price = 0_i64;
    for item in &order.items {
        let deduct = DeductRequest {
            product: item.product,
            count: item.count,
        };
        let taken = shop.stock.clone().deduct(deduct).await?.into_inner();
        price = taken
            .unit_price
            .checked_mul(item.count)
            .and_then(|cost| price.checked_add(cost))
            .ok_or_else(|| Status::out_of_range("the order total is too large"))?;
        observer.reached("stock").await?;
    }
    let create = CreateOrderRequest {
        reference: order.reference,
        user: order.user,
        items: order.items,
        paid: price,
    };
    let created = shop.orders.clone().create(create).await?.into_inner();
    observer.reached("order").await?;
    let debit = DebitRequest {
        user: order.user,
        cents: price,
    };
    shop.account.clone().debit(debit).await?;
    observer.reached("account").await?;
    Ok(PlaceOrderResponse {
        order: created.order,
        xid: current_xid().map_or_else(String::new, |xid| xid.to_string()),
        paid: price,
    })
}

/// How long an order may stay undecided, unless its request sets another timeout.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(20);

impl Shop {
    async fn place(&self, order: PlaceOrderRequest) -> Result<PlaceOrderResponse, ShopError> {
        let timeout = match order.patience_ms {
            0 => DEFAULT_TIMEOUT,
            millis => Duration::from_millis(millis.into()),
        };
        let mut observer = Observer::new(&order)?;
        match self.mode {
            ShopMode::Message => message::place(self, order, &mut observer).await,
            ShopMode::Saga => saga::place(self, order, timeout).await,
            ShopMode::Mixed => mixed::place(self, order, timeout, true, &mut observer).await,
            _ if timeout != DEFAULT_TIMEOUT => {
                mixed::place(self, order, timeout, false, &mut observer).await
            }
            _ => place_order(self, order, &mut observer).await,
        }
    }
}

#[tonic::async_trait]
impl Front for Shop {
    async fn place_order(
        &self,
        request: Request<PlaceOrderRequest>,
    ) -> Result<Response<PlaceOrderResponse>, Status> {
        let order = request.into_inner();
        if !order.observer.is_empty() && !self.allow_observers {
            return Err(Status::permission_denied(
                "observers are disabled; start the front with --allow-observers",
            ));
        }
        let reference = order.reference.clone();
        match self.place(order).await {
            Ok(placed) => {
                tracing::info!(xid = placed.xid, reference, "ordered");
                Ok(Response::new(placed))
            }
            Err(error) => {
                tracing::info!(%error, reference, "order failed");
                Err(error.into())
            }
        }
    }
}

async fn report_health(reporter: HealthReporter, transactions: TransactionClient) {
    let mut status = transactions.status();
    loop {
        let connected = SessionStatus::is_connected(&status.borrow_and_update());
        let serving = if connected {
            ServingStatus::Serving
        } else {
            ServingStatus::NotServing
        };
        reporter.set_service_status("", serving).await;
        if status.changed().await.is_err() {
            return;
        }
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    start_logging();
    let options = Options::parse();
    let (listen, behind_gateway) = (options.listen, options.behind_gateway);
    let mut accede = Accede::builder("front").coordinator(&options.coordinator);
    if behind_gateway {
        accede = accede.client(move |client| client.endpoint("front", format!("http://{listen}")));
    }
    let accede = accede.start().await?;
    let shop = Shop::new(options, accede.client().clone());

    let (reporter, health) = tonic_health::server::health_reporter();
    let reporting = tokio::spawn(report_health(reporter, accede.client().clone()));
    tracing::info!(%listen, "serving");
    let (mut server, front) = (Server::builder(), FrontServer::new(shop));
    let routes = if behind_gateway {
        server.add_service(IncomingXid::new(front))
    } else {
        server.add_service(front)
    };
    routes
        .add_service(health)
        .serve_with_shutdown(listen, asked_to_stop())
        .await?;
    reporting.abort();
    accede.shutdown().await;
    Ok(())
}
