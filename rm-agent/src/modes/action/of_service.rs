//! An action whose handlers are a service's functions.

use std::sync::Arc;

use accede_proto::v1::Mode;
use futures_util::future::BoxFuture;
use serde::{Serialize, de::DeserializeOwned};

use super::{Action, HandlerError, no_upgrade, sealed::TransactionKind};
use crate::error::Error;

/// One handler of a service `S`, in a transaction `T`, with arguments `A`.
pub type Handler<S, T, A, O, E> = for<'h> fn(&'h S, &'h mut T, A) -> BoxFuture<'h, Result<O, E>>;

pub(crate) struct OfService<S, T, A, E, O, const IS_THREE_PHASE: bool> {
    pub(crate) service: Arc<S>,
    pub(crate) resource: &'static str,
    pub(crate) begin: Handler<S, T, A, O, E>,
    pub(crate) pre_commit: Option<Handler<S, T, A, (), HandlerError>>,
    pub(crate) commit: Handler<S, T, A, (), HandlerError>,
    pub(crate) undo: Handler<S, T, A, (), HandlerError>,
}

impl<S, T, A, E, O, const IS_THREE_PHASE: bool> Action for OfService<S, T, A, E, O, IS_THREE_PHASE>
where
    S: Send + Sync + 'static,
    T: TransactionKind,
    A: Serialize + DeserializeOwned + Send + Sync + 'static,
    E: From<Error> + Send + 'static,
    O: Send + 'static,
{
    type Transaction = T;
    type Arguments = A;
    type Output = O;
    type Error = E;

    const MODE: Mode = if IS_THREE_PHASE {
        Mode::ThreePhase
    } else {
        Mode::Tcc
    };
    const VERSION: u32 = 1;

    fn resource(&self) -> &str {
        self.resource
    }

    async fn begin(&self, tx: &mut T, arguments: A) -> Result<O, E> {
        (self.begin)(&self.service, tx, arguments).await
    }

    async fn pre_commit(&self, tx: &mut T, arguments: A) -> Result<(), HandlerError> {
        match self.pre_commit {
            Some(pre_commit) => pre_commit(&self.service, tx, arguments).await,
            None => Ok(()),
        }
    }

    async fn commit(&self, tx: &mut T, arguments: A) -> Result<(), HandlerError> {
        (self.commit)(&self.service, tx, arguments).await
    }

    async fn undo(&self, tx: &mut T, arguments: A) -> Result<(), HandlerError> {
        (self.undo)(&self.service, tx, arguments).await
    }

    fn upgrade(&self, version: u32, _: serde_json::Value) -> Result<A, String> {
        no_upgrade(version)
    }
}
