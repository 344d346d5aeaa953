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
use crate::store::phase_two::finish::{Ended, Job};
use crate::store::tables::fence::Promise;

/// Finishes the branches of an action. May be asked again and again for the same.
pub(crate) trait Finish: Send + Sync + 'static {
    /// The mode of its branches.
    fn mode(&self) -> Mode;

    /// Finishes one; a success must be durable.
    fn finish<'a>(
        &'a self,
        branch: BranchKey,
        job: Job,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<Ended, PhaseTwoError>>;

    /// Promises of 3PC that nobody has spoken of for so long, the oldest first.
    fn promises(
        &self,
        older_than: Duration,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<Promise>, PhaseTwoError>> {
        let _ = (older_than, limit);
        Box::pin(async { Ok(Vec::new()) })
    }

    /// What a participant of 3PC does by itself about what it knows.
    fn act_alone<'a>(
        &'a self,
        branch: BranchKey,
        knows: Knows,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<May, PhaseTwoError>> {
        let _ = (branch, knows, payload);
        Box::pin(async { Ok(May::Rest) })
    }
}

/// Does steps of sagas and compensates them. May be asked again and again for the same.
pub(crate) trait StepRunner: Send + Sync + 'static {
    /// Does one; what it returned must be durable.
    fn run<'a>(
        &'a self,
        branch: BranchKey,
        input: &'a [u8],
        step: &'a StepOrder,
    ) -> BoxFuture<'a, Result<Ended, PhaseTwoError>>;

    /// Takes back what one did, if it did anything, and keeps it from being done late.
    fn compensate<'a>(
        &'a self,
        branch: BranchKey,
        undo: (bool, UndoPolicy),
        input: &'a [u8],
        step: &'a StepOrder,
    ) -> BoxFuture<'a, Result<(), PhaseTwoError>>;
}

/// Receives the messages of a subscription. May be given the same again and again.
pub(crate) trait Receive: Send + Sync + 'static {
    /// What they are about.
    fn topic(&self) -> &str;

    /// Does what is to be done when one arrives; a success must be durable. `payload`: the encoded
    /// delivery. `xid`: the transaction that delivers it, unless it comes from a broker.
    fn receive<'a>(
        &'a self,
        xid: Option<Xid>,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<(), PhaseTwoError>>;
}

/// What stands behind a resource.
#[derive(Clone)]
pub(super) enum Participant {
    Database(Arc<dyn Database>),
    Action {
        finish: Arc<dyn Finish>,
        /// Where its fences are, if it has any.
        database: Option<Arc<dyn Database>>,
    },
    /// Steps of sagas, with the database of their fences.
    Step {
        step: Arc<dyn StepRunner>,
        database: Arc<dyn Database>,
    },
    /// A subscription, with the database of its inbox. Whoever answers for half messages has none.
    Subscriber {
        receive: Arc<dyn Receive>,
        database: Option<Arc<dyn Database>>,
    },
}

impl Participant {
    /// Whether it has branches of this mode.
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

    /// Whether it can be used now, and whose it is.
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

    /// The database itself, or the one that keeps its fences.
    pub(super) fn database(&self) -> Option<&Arc<dyn Database>> {
        match self {
            Self::Database(database) | Self::Step { database, .. } => Some(database),
            Self::Action { database, .. } | Self::Subscriber { database, .. } => database.as_ref(),
        }
    }

    /// Ties it to a cluster, if it is one that can be tied.
    pub(super) async fn claim(&self, cluster: [u8; 16]) -> Result<(), CheckError> {
        match self.database() {
            Some(database) => database.claim(cluster).await,
            None => Ok(()),
        }
    }

    /// What stands behind it is another database than before, or another cluster's.
    pub(super) fn reset_identity(&self) {
        if let Self::Database(database) = self {
            database.reset_identity();
        }
    }
}
