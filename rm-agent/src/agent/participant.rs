//! The participant behind a resource: either a database, whose branches this library finishes, or
//! an action, whose branches the application's handlers finish.

use std::{sync::Arc, time::Duration};

use accede_proto::{
    Xid,
    v1::{Mode, StepOrder},
};
use accede_rules::three_phase::{Knows, May};
use futures_util::future::BoxFuture;
use uuid::Uuid;

use super::database::{BranchKey, CheckError, Database, Meta, PhaseTwoError, UndoPolicy};
use crate::engine::phase_two::finish::{Ended, Job};
use crate::engine::tables::fence::Promise;

/// Finishes the branches of a TCC or 3PC action. The same order may arrive more than once.
pub(crate) trait Finish: Send + Sync + 'static {
    /// The mode of the action's branches.
    fn mode(&self) -> Mode;

    /// Finishes one branch. A success must be durable.
    fn finish<'a>(
        &'a self,
        branch: BranchKey,
        job: Job,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<Ended, PhaseTwoError>>;

    /// Returns the 3PC promises (yes votes) that have had no order for `older_than`, oldest first.
    fn promises(
        &self,
        older_than: Duration,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<Promise>, PhaseTwoError>> {
        let _ = (older_than, limit);
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Advances a 3PC branch without an order, as far as the known state of its transaction allows.
    fn resolve_without_order<'a>(
        &'a self,
        branch: BranchKey,
        knows: Knows,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<May, PhaseTwoError>> {
        let _ = (branch, knows, payload);
        Box::pin(async { Ok(May::Rest) })
    }
}

/// Runs and compensates saga steps. The same order may arrive more than once.
pub(crate) trait StepRunner: Send + Sync + 'static {
    /// Runs one step. Its result must be durable.
    fn run<'a>(
        &'a self,
        branch: BranchKey,
        input: &'a [u8],
        step: &'a StepOrder,
    ) -> BoxFuture<'a, Result<Ended, PhaseTwoError>>;

    /// Compensates a step if it took effect, and prevents it from running late.
    fn compensate<'a>(
        &'a self,
        branch: BranchKey,
        undo: (bool, UndoPolicy),
        input: &'a [u8],
        step: &'a StepOrder,
    ) -> BoxFuture<'a, Result<(), PhaseTwoError>>;
}

/// Receives the messages of a subscription. The same message may be delivered more than once.
pub(crate) trait Receive: Send + Sync + 'static {
    /// The subscribed topic.
    fn topic(&self) -> &str;

    /// Handles one message. A success must be durable. `payload` is the encoded delivery, and `xid`
    /// is the transaction that delivers it, or `None` for a message from a broker.
    fn receive<'a>(
        &'a self,
        xid: Option<Xid>,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<(), PhaseTwoError>>;
}

/// The database, action, saga step or subscription behind a resource.
#[derive(Clone)]
pub(super) enum Participant {
    Database(Arc<dyn Database>),
    Action {
        finish: Arc<dyn Finish>,
        /// The database that stores the action's fences, unless it is unfenced.
        database: Option<Arc<dyn Database>>,
    },
    /// A saga step, with the database that stores its fences.
    Step {
        step: Arc<dyn StepRunner>,
        database: Arc<dyn Database>,
    },
    /// A subscription, with the database of its inbox. A half-message checker has no database.
    Subscriber {
        receive: Arc<dyn Receive>,
        database: Option<Arc<dyn Database>>,
    },
}

impl Participant {
    /// Whether the participant finishes branches of this mode.
    pub(super) fn supports_mode(&self, mode: Mode) -> bool {
        match self {
            Self::Database(_) => matches!(mode, Mode::At | Mode::Xa),
            Self::Action { finish, .. } => mode == finish.mode(),
            Self::Step { .. } => mode == Mode::Saga,
            Self::Subscriber { .. } => mode == Mode::Message,
        }
    }

    pub(super) fn is_action(&self) -> bool {
        !matches!(self, Self::Database(_))
    }

    /// Checks that the participant is usable, and returns its database's identity and cluster.
    pub(super) async fn check(&self) -> Result<Meta, CheckError> {
        match self {
            Self::Database(database) => database.check().await,
            Self::Action { database: None, .. } | Self::Subscriber { database: None, .. } => {
                Ok(Meta {
                    database_id: Uuid::nil(),
                    cluster_id: None,
                })
            }
            Self::Action {
                database: Some(database),
                ..
            }
            | Self::Step { database, .. } => {
                let meta = database.check().await?;
                database.check_fences().await?;
                Ok(meta)
            }
            Self::Subscriber {
                database: Some(database),
                ..
            } => {
                let meta = database.check().await?;
                database.check_messages().await?;
                Ok(meta)
            }
        }
    }

    /// The participant's own database, or the database that stores its fences or inbox.
    pub(super) fn database(&self) -> Option<&Arc<dyn Database>> {
        match self {
            Self::Database(database) | Self::Step { database, .. } => Some(database),
            Self::Action { database, .. } | Self::Subscriber { database, .. } => database.as_ref(),
        }
    }

    /// Binds the participant's database, if it has one, to a cluster.
    pub(super) async fn claim(&self, cluster: [u8; 16]) -> Result<(), CheckError> {
        match self.database() {
            Some(database) => database.claim(cluster).await,
            None => Ok(()),
        }
    }

    /// Discards cached facts about the database after its identity or its cluster has changed.
    pub(super) fn reset_identity(&self) {
        if let Self::Database(database) = self {
            database.reset_identity();
        }
    }
}
