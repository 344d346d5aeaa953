//! The client for global transactions, which commit across any number of services and databases or
//! roll back in all of them.
//!
//! One attribute runs an async function in a transaction. The services that it calls join
//! automatically, provided that their clients [`propagate`] the XID header:
//!
//! ```no_run
//! use accede_tm_client::{TransactionClient, global_transaction, propagate::StrictGrpcXid};
//! # use accede_proto::v1 as api;
//! # use api::{transactions_client::TransactionsClient as StockClient, GetOutcomeRequest as Deduct};
//! use tonic::transport::Channel;
//!
//! struct Shop {
//!     transactions: TransactionClient,
//!     stock: StockClient<StrictGrpcXid<Channel>>,
//! }
//!
//! #[derive(Debug, thiserror::Error)]
//! enum ShopError {
//!     #[error("a service refused: {0}")]
//!     Service(#[from] tonic::Status),
//!     #[error(transparent)]
//!     Transaction(#[from] accede_tm_client::Error),
//! }
//!
//! #[global_transaction(client = shop.transactions, name = "place-order", timeout = "30s")]
//! async fn place_order(shop: &Shop, order: u64) -> Result<(), ShopError> {
//!     let mut stock = shop.stock.clone();
//!     stock.get_outcome(Deduct { xid: order }).await?; // any call to any service
//!     Ok(()) // commits; an `Err` rolls back in every service
//! }
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let transactions = TransactionClient::builder("http://127.0.0.1:7700")
//!     .name("front")
//!     .build()?;
//! let channel = Channel::from_static("http://127.0.0.1:8001").connect_lazy();
//! let shop = Shop {
//!     transactions,
//!     stock: StockClient::new(StrictGrpcXid::new(channel)),
//! };
//! place_order(&shop, 17).await?;
//! shop.transactions.shutdown().await;
//! # Ok(()) }
//! ```
//!
//! Without the attribute, you can handle each outcome separately:
//!
//! ```no_run
//! use accede_tm_client::{CommitError, Options, TransactionClient};
//!
//! # async fn work() -> Result<(), String> { Ok(()) }
//! # async fn example(transactions: TransactionClient) -> Result<(), accede_tm_client::Error> {
//! let transaction = transactions.begin(Options::new("place-order")).await?;
//! if let Err(reason) = transaction.scope(work()).await {
//!     transaction.rollback(reason).await?;
//!     return Ok(());
//! }
//! match transaction.commit().await {
//!     Ok(committed) => println!("{} is committed", committed.xid),
//!     Err(CommitError::RolledBack(back)) => println!("{back}"),
//!     Err(CommitError::Unknown { xid, .. }) => {
//!         // This is not a failure. Query the outcome until it is known.
//!         println!("{:?}", transactions.outcome(xid).await?);
//!     }
//!     Err(other) => return Err(other.into()),
//! }
//! # Ok(()) }
//! ```
//!
//! # Key points
//! - **Beginning a transaction needs no round trip.** The client generates XIDs under a lease and
//!   sends each begin request on its single stream. A commit takes one round trip.
//! - **An unknown outcome is not a failure.** A commit that gets no response is retried for
//!   [`limits::DECISION_PATIENCE`]. It then returns [`CommitError::Unknown`], never an ordinary
//!   failure.
//! - **The transaction is task-local** and does not cross `tokio::spawn`. Use
//!   [`spawn_in_transaction`], or [`context::carry`] with other executors.
//! - **Only the function that begins a transaction ends it.** [`Propagation`] determines which
//!   functions join.
//! - **An ignored error or forgotten work rolls the transaction back.**
//! - **Hooks run around a transaction.** [`TransactionClient::before_commit`] can still prevent the
//!   commit, and [`TransactionClient::after_end`] receives the outcome.
//! - If this process dies, its undecided transactions roll back as soon as its lease expires.
//!
//! A service that only participates does not need this client. It needs
//! [`propagate::IncomingXidLayer`] on its server and the agent for its database.
//!
//! The client also provides [locks](TransactionClient::lock), [ids](TransactionClient::ids),
//! [sequences](TransactionClient::sequence) and [service discovery](TransactionClient::service).
//! [`gateway`] wraps each external request in a transaction.
//!
//! # Features
//! `reqwest` enables `propagate::StrictOutgoingXidMiddleware` for reqwest clients.

#[doc(hidden)]
pub mod __macros;
mod begins;
mod client;
mod clock;
mod error;
pub mod gateway;
mod hooks;
mod ids;
mod keys;
pub mod limits;
mod lock;
mod options;
mod outcome;
mod propagation;
mod registry;
mod renewal;
mod retry;
mod run;
mod saga;
mod sequence;
mod status;
mod transaction;
mod worker;
mod xid_generator;

pub use accede_link::{
    context::{
        self, NoTransaction, TransactionContext, current_xid, job, local, spawn_in_transaction,
    },
    propagate,
    session::{ClusterId, ConnectProblem, Credentials, SessionError, SessionLimits, SessionStatus},
};
pub use accede_proto::{Xid, v1::refusal::Code as RefusalCode};
pub use accede_tm_macros::global_transaction;
pub use client::{TransactionClient, TransactionClientBuilder};
pub use error::{CommitError, Error, HoldsTransactionError, Refusal, RollBackError};
pub use hooks::{Ended, HookError};
pub use ids::Ids;
pub use lock::{Lock, LockRequest};
pub use options::Options;
pub use outcome::{Committed, Outcome, PhaseTwo, RollBackCause, RolledBack};
pub use propagation::Propagation;
pub use registry::{Service, ServiceChannel};
pub use saga::{Saga, SagaBuilder, SagaError, SagaOutcome, Step};
pub use sequence::Sequence;
pub use transaction::GlobalTransaction;
pub use xid_generator::NoXid;
