//! Checks in `cargo test` that TCC, 3PC and saga handlers stay correct when agents crash, orders
//! are duplicated, and messages are reordered.
//!
//! No daemon is needed: the coordinator's state machine runs inside the test, against a database
//! that the test provides.
//!
//! # TCC and 3PC
//!
//! The kit runs one or two transactions at a time, generated from a seed. It interrupts a try, a
//! confirm or a cancel after a number of steps, as if its process had crashed. Orders are retried,
//! sent twice concurrently, or sent while the try is still running. Afterwards, the state that the
//! test [observes](Trial::observe) must be what the committed transactions alone would have
//! produced:
//!
//! - a transaction that rolled back has no effect,
//! - a transaction that committed has the same effect as without faults, exactly once,
//! - confirm and cancel eventually succeed, as do `do_commit` and `abort`,
//! - and the test's own [invariant](Trial::invariant) holds.
//!
//! A violation is reported with the events that led to it and the seed that reproduces it. The
//! events are the same on every run, but the database's timing can vary slightly.
//!
//! ```no_run
//! # use std::sync::Arc;
//! # use accede_rm_agent::{FencedTransaction, tcc, tcc::HandlerError};
//! use accede_testkit::TestKit;
//! # struct Accounts;
//! # impl Accounts {
//! # #[tcc(resource = "account.freeze", confirm = settle, cancel = release)]
//! # async fn freeze(&self, _: &mut FencedTransaction, _: i64) -> Result<(), sqlx::Error> { Ok(()) }
//! # async fn settle(&self, _: &mut FencedTransaction, _: i64) -> Result<(), HandlerError> { Ok(()) }
//! # async fn release(&self, _: &mut FencedTransaction, _: i64) -> Result<(), HandlerError> { Ok(()) }
//! # }
//!
//! # async fn test(url: &str, pool: sqlx::PgPool) -> Result<(), Box<dyn std::error::Error>> {
//! let kit = TestKit::postgres(url).await?;
//! let freeze = Accounts::freeze_tcc(&Arc::new(Accounts));
//! let (reset, look) = (pool.clone(), pool);
//! let report = kit
//!     .tcc(&freeze)?
//!     .reset(move || {
//!         let pool = reset.clone();
//!         async move {
//!             sqlx::query("UPDATE account SET free = 100, frozen = 0").execute(&pool).await?;
//!             Ok(())
//!         }
//!     })
//!     .observe(move || {
//!         let pool = look.clone();
//!         async move {
//!             let all = "SELECT string_agg(a::text, ' ' ORDER BY id) FROM account a";
//!             Ok(sqlx::query_scalar(all).fetch_one(&pool).await?)
//!         }
//!     })
//!     .run(|_| 5)
//!     .await?;
//! assert!(report.committed > 0 && report.rolled_back > 0);
//! # Ok(())
//! # }
//! ```
//!
//! # Sagas
//!
//! The kit runs the test's own plans, one or two at a time, with the test's own steps: both steps
//! that agents run and services that are called by URL. Steps and compensations are interrupted,
//! retried, sent twice concurrently or delivered late, and their responses are lost. A rollback can
//! overtake a step, steps are abandoned, and the coordinator crashes and restarts. After each call,
//! the kit [observes](Trial::observe) the state and checks that:
//!
//! - the state is what the completed steps produce without faults: a compensated step leaves no
//!   effect by the time an earlier one is compensated, in exactly the reverse order of their
//!   starts,
//! - a duplicate call has no second effect, and gets the same response as the first,
//! - compensating a step that never ran has no effect, nor does a step that arrives after that,
//! - a plan completes if there are no faults, and each step's result reaches the steps that read
//!   it,
//! - and the test's own [invariant](Trial::invariant) holds at the end.
//!
//! ```no_run
//! # use std::sync::Arc;
//! # use accede_rm_agent::{FencedTransaction, saga::{HandlerError, StepInput}, saga_step};
//! use accede_testkit::{StepAnswer, StepCall, TestKit};
//! use accede_tm_client::{Saga, Step};
//! # struct Flights;
//! # impl Flights {
//! # #[saga_step(resource = "flight.book", compensate = cancel)]
//! # async fn book(&self, _: &mut FencedTransaction, _: StepInput<i64>) -> Result<i64, HandlerError> { Ok(7) }
//! # async fn cancel(&self, _: &mut FencedTransaction, _: StepInput<i64>) -> Result<(), HandlerError> { Ok(()) }
//! # }
//!
//! const MAIL: &str = "http://mail.example/steps/mail";
//!
//! /// The service's own code, below its HTTP layer.
//! async fn mail(call: StepCall) -> StepAnswer {
//! #   let _ = call;
//!     // … deduplicates by `call.xid`, `call.branch` and `call.direction`
//!     StepAnswer::nothing()
//! }
//!
//! # async fn test(url: &str, pool: sqlx::PgPool) -> Result<(), Box<dyn std::error::Error>> {
//! let kit = TestKit::postgres(url).await?;
//! let book = Flights::book_step(&Arc::new(Flights));
//! let look = pool.clone();
//! let report = kit
//!     .saga([&book])?
//!     .callback(MAIL, mail)
//!     .reset(move || {
//!         let pool = pool.clone();
//!         async move {
//!             sqlx::query("UPDATE flight SET free = 100").execute(&pool).await?;
//!             Ok(())
//!         }
//!     })
//!     .observe(move || {
//!         let pool = look.clone();
//!         async move {
//!             let all = "SELECT string_agg(f::text, ' ' ORDER BY number) FROM flight f";
//!             Ok(sqlx::query_scalar(all).fetch_one(&pool).await?)
//!         }
//!     })
//!     .run(|_| {
//!         let flight = Step::new("flight", "flight.book").input(&2).expect("it is small");
//!         let saga = Saga::builder("trip").step(flight).step(Step::callback("mail", MAIL));
//!         saga.build().expect("the plan is valid")
//!     })
//!     .await?;
//! assert!(report.committed > 0 && report.compensated > 0);
//! # Ok(())
//! # }
//! ```
//!
//! # Subscribers
//!
//! [`TestKit::subscriber`] delivers one or two messages in each case. Deliveries are interrupted,
//! retried, sent twice concurrently, and delayed. The observed state must be what one fault-free
//! delivery of each message produces. This catches work that a handler does outside its
//! transaction.
//!
//! # Whole services
//!
//! With the `coordinator` feature, `LocalCoordinator` runs a real coordinator in the test's
//! process, for testing services together with their agents and clients.
//!
//! # Seeds and number of cases
//!
//! Two environment variables control a run: `ACCEDE_TESTKIT_SEED` is the first seed, and
//! `ACCEDE_TESTKIT_CASES` is the number of cases.

mod calls;
mod clock;
mod coordinator;
#[cfg(feature = "coordinator")]
mod local;
mod messages;
mod play;
mod report;
mod saga;
mod script;
#[cfg(feature = "coordinator")]
mod service;
mod trial;

use std::sync::Arc;

use accede_rm_agent::{
    AtPool, Error, mariadb,
    message::Subscriber,
    saga::SagaAction,
    schema, sqlite,
    tcc::Tcc,
    testkit::{Callable, Place, Recipient, bind},
    three_phase::Participant,
};

pub use accede_proto::callback::{Call as StepCall, Direction};
pub use calls::Calls;
#[cfg(feature = "coordinator")]
pub use local::LocalCoordinator;
pub use messages::Messages;
pub use report::{Broken, Call, Report, Rule};
pub use saga::{StepAnswer, Steps};
#[cfg(feature = "coordinator")]
pub use service::{TestDatabase, TestService};
pub use trial::{BoxError, Trial};

use coordinator::Coordinator;

/// The size of the pool for the test's database: enough for a few concurrent agents.
const CONNECTIONS: u32 = 8;
/// The database's resource name, which appears in error messages.
const RESOURCE: &str = "testkit";

/// An in-process coordinator together with one of the test's databases.
pub struct TestKit {
    place: Place,
    coordinator: Arc<Coordinator>,
}

impl std::fmt::Debug for TestKit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TestKit")
            .field("place", &self.place)
            .finish_non_exhaustive()
    }
}

impl TestKit {
    /// Creates a kit for handlers that use PostgreSQL, and creates Accede's tables there.
    ///
    /// # Errors
    /// A database or schema error; see [`schema::create`].
    pub async fn postgres(url: &str) -> Result<Self, Error> {
        schema::create(url).await?;
        Self::with(async |registrar| {
            let builder = AtPool::builder(url).resource(RESOURCE);
            let pool = builder.max_connections(CONNECTIONS).connect(registrar);
            Ok(Place::Postgres(pool.await?))
        })
        .await
    }

    /// Creates a kit for handlers that use MariaDB or MySQL, and creates Accede's tables there.
    ///
    /// # Errors
    /// A database or schema error; see [`schema::create`].
    pub async fn mariadb(url: &str) -> Result<Self, Error> {
        schema::create(url).await?;
        Self::with(async |registrar| {
            let builder = mariadb::AtPool::builder(url).resource(RESOURCE);
            let pool = builder.max_connections(CONNECTIONS).connect(registrar);
            Ok(Place::MariaDb(pool.await?))
        })
        .await
    }

    /// Creates a kit for handlers that use SQLite, and creates Accede's tables there.
    ///
    /// # Errors
    /// A database or schema error; see [`schema::create`].
    pub async fn sqlite(url: &str) -> Result<Self, Error> {
        schema::create(url).await?;
        Self::with(async |registrar| {
            let builder = sqlite::AtPool::builder(url).resource(RESOURCE);
            Ok(Place::Sqlite(builder.connect(registrar).await?))
        })
        .await
    }

    /// Creates a kit for handlers that ensure idempotency and ordering themselves
    /// ([`Unfenced`](accede_rm_agent::tcc::Unfenced)).
    #[must_use]
    pub fn without_database() -> Self {
        Self {
            place: Place::Nowhere,
            coordinator: Arc::new(Coordinator::new()),
        }
    }

    fn place(&self) -> &Place {
        &self.place
    }

    async fn with(
        connect: impl AsyncFnOnce(Arc<Coordinator>) -> Result<Place, Error>,
    ) -> Result<Self, Error> {
        let coordinator = Arc::new(Coordinator::new());
        let place = connect(Arc::clone(&coordinator)).await?;
        Ok(Self { place, coordinator })
    }

    /// Sets up a trial, a run of fault-injection cases, for a TCC action.
    ///
    /// # Errors
    /// [`Error::Configuration`] if the action is already in use by a kit or an agent, or its
    /// handlers use a different kind of database than this kit.
    pub fn tcc<A, E, O>(&self, action: &Tcc<A, E, O>) -> Result<Trial<Calls<A, E, O>>, Error>
    where
        A: 'static,
        E: From<Error> + std::fmt::Display + 'static,
        O: 'static,
    {
        self.trial(Callable::Tcc(action.clone()))
    }

    /// Sets up a fault-injection trial of a 3PC participant. In addition to the TCC cases, the
    /// participant receives a pre-commit, commits on its own after a timeout, and then still
    /// receives the order.
    ///
    /// # Errors
    /// The same as [`tcc`](Self::tcc).
    pub fn three_phase<A, E, O>(
        &self,
        participant: &Participant<A, E, O>,
    ) -> Result<Trial<Calls<A, E, O>>, Error>
    where
        A: 'static,
        E: From<Error> + std::fmt::Display + 'static,
        O: 'static,
    {
        self.trial(Callable::ThreePhase(participant.clone()))
    }

    /// Sets up a fault-injection trial of the saga steps that use this kit's database. Pass no
    /// steps for a saga that has only [callbacks](Trial::callback).
    ///
    /// # Errors
    /// The same as [`tcc`](Self::tcc).
    pub fn saga<'a>(
        &self,
        steps: impl IntoIterator<Item = &'a SagaAction>,
    ) -> Result<Trial<Steps>, Error> {
        let trial = Trial::new(Arc::clone(&self.coordinator), Steps::default());
        trial.steps(self, steps)
    }

    /// Sets up a fault-injection trial of a subscriber whose handler runs in one local transaction.
    ///
    /// # Errors
    /// The same as [`tcc`](Self::tcc).
    pub fn subscriber(&self, subscriber: &Subscriber) -> Result<Trial<Messages>, Error> {
        let recipient = Recipient::bind(subscriber, &self.place)?;
        Ok(Trial::new(
            Arc::clone(&self.coordinator),
            Messages(recipient),
        ))
    }

    fn trial<A, E, O>(&self, action: Callable<A, E, O>) -> Result<Trial<Calls<A, E, O>>, Error>
    where
        A: 'static,
        E: From<Error> + std::fmt::Display + 'static,
        O: 'static,
    {
        let coordinator = Arc::clone(&self.coordinator);
        let registrar = Arc::clone(&self.coordinator);
        let participant = bind(&action, &self.place, registrar)?;
        self.coordinator.name_action(action.resource());
        let calls = Calls {
            action,
            participant,
        };
        Ok(Trial::new(coordinator, calls))
    }
}
