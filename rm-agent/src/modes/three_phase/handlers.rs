//! Builds a 3PC participant from a service's functions.

use std::{fmt, sync::Arc};

use serde::{Serialize, de::DeserializeOwned};

use super::{HandlerError, KeepsPromises, Participant};
use crate::{
    error::Error,
    modes::action::{
        Bound,
        of_service::{Handler, OfService},
    },
};

/// The handlers of a participant; see [`ThreePhase`](super::ThreePhase) for what each must do.
pub struct ThreePhaseHandlers<S, T, A, E, O = ()> {
    /// The action's name.
    pub resource: &'static str,
    /// Phase one: votes. Success is a promise that both `do_commit` and `abort` will work.
    pub can_commit: Handler<S, T, A, O, E>,
    /// Called once the commit is decided. `None` if there is nothing to do then.
    pub pre_commit: Option<Handler<S, T, A, (), HandlerError>>,
    /// Commits the work that `can_commit` prepared.
    pub do_commit: Handler<S, T, A, (), HandlerError>,
    /// Releases what `can_commit` reserved.
    pub abort: Handler<S, T, A, (), HandlerError>,
}

impl<S, T, A, E, O> fmt::Debug for ThreePhaseHandlers<S, T, A, E, O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ThreePhaseHandlers")
            .field("resource", &self.resource)
            .finish_non_exhaustive()
    }
}

impl<A, E, O> Participant<A, E, O>
where
    A: Serialize + DeserializeOwned + Send + Sync + 'static,
    E: From<Error> + Send + 'static,
    O: Send + 'static,
{
    /// Creates a participant from a service's functions. `#[three_phase]` generates a call to this.
    #[expect(
        clippy::needless_pass_by_value,
        reason = "the caller builds it in place"
    )]
    pub fn of_service<S, T>(service: &Arc<S>, handlers: ThreePhaseHandlers<S, T, A, E, O>) -> Self
    where
        S: Send + Sync + 'static,
        T: KeepsPromises,
    {
        let action = OfService::<_, _, _, _, _, true> {
            service: Arc::clone(service),
            resource: handlers.resource,
            begin: handlers.can_commit,
            pre_commit: handlers.pre_commit,
            commit: handlers.do_commit,
            undo: handlers.abort,
        };
        Self {
            inner: Bound::new(action),
        }
    }
}
