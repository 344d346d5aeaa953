//! Builds a TCC action from a service's functions.

use std::{fmt, sync::Arc};

use serde::{Serialize, de::DeserializeOwned};

use super::{HandlerError, Tcc, TccTransaction};
use crate::{
    error::Error,
    modes::action::{
        Bound,
        of_service::{Handler, OfService},
    },
};

/// The handlers of an action; see [`TccAction`](super::TccAction) for what each must do.
pub struct TccHandlers<S, T, A, E, O = ()> {
    /// The action's name.
    pub resource: &'static str,
    /// Makes the reservation.
    pub try_it: Handler<S, T, A, O, E>,
    /// Makes the reservation final.
    pub confirm: Handler<S, T, A, (), HandlerError>,
    /// Releases the reservation.
    pub cancel: Handler<S, T, A, (), HandlerError>,
}

impl<S, T, A, E, O> fmt::Debug for TccHandlers<S, T, A, E, O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TccHandlers")
            .field("resource", &self.resource)
            .finish_non_exhaustive()
    }
}

impl<A, E, O> Tcc<A, E, O>
where
    A: Serialize + DeserializeOwned + Send + Sync + 'static,
    E: From<Error> + Send + 'static,
    O: Send + 'static,
{
    /// Creates an action from a service's functions. `#[tcc]` generates a call to this.
    #[expect(
        clippy::needless_pass_by_value,
        reason = "the caller builds it in place"
    )]
    pub fn of_service<S, T>(service: &Arc<S>, handlers: TccHandlers<S, T, A, E, O>) -> Self
    where
        S: Send + Sync + 'static,
        T: TccTransaction,
    {
        let action = OfService::<_, _, _, _, _, false> {
            service: Arc::clone(service),
            resource: handlers.resource,
            begin: handlers.try_it,
            pre_commit: None,
            commit: handlers.confirm,
            undo: handlers.cancel,
        };
        Self {
            inner: Bound::new(action),
        }
    }
}
