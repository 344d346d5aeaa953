//! The participant behind a resource: either a database, whose branches this library finishes, or
//! an action, whose branches the application's handlers finish.

use std::sync::Arc;

use accede_proto::v1::Mode;
use uuid::Uuid;

use super::database::{CheckError, Database, Meta};
use crate::modes::served::{Finish, Receive, StepRunner};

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
