//! Keeps the session for turns at rows open, on the connection of the agent's branch session.

use std::sync::Arc;

use accede_proto::v1::{OpenTurnSession, turn_request::Body, turns_client::TurnsClient};
use parking_lot::Mutex;
use tokio::time::sleep;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Status};

use super::{
    monitor::{Connection, authorized},
    registrar::SessionRegistrar,
};
use crate::{
    limits::TURN_RECONNECT,
    registrar::turns::{Requests, Turns},
};

pub(super) struct TurnSession {
    pub(super) registrar: Arc<SessionRegistrar>,
    task: Mutex<Option<AbortOnDropHandle<()>>>,
}

impl TurnSession {
    pub(super) fn new(registrar: Arc<SessionRegistrar>) -> Self {
        Self {
            registrar,
            task: Mutex::default(),
        }
    }

    pub(super) fn dialed(&self, connection: Connection) {
        *self.registrar.connection.lock() = Some(connection);
    }

    /// Follows the opening of a branch session for these databases.
    pub(super) fn open(&self, resources: Vec<String>) {
        let connection = self.registrar.connection.lock().clone();
        let Some(connection) = connection.filter(|_| !resources.is_empty()) else {
            return;
        };
        let (turns, opening) = (
            Arc::clone(&self.registrar.turns),
            Body::Open(OpenTurnSession { resources }),
        );
        let mut requests = turns.connect(opening.clone());
        let run = async move {
            while let Err(status) = exchange(&turns, connection.clone(), requests).await {
                // Its setting `wait_first` is off.
                if status.code() == Code::Unimplemented {
                    tracing::debug!(%status, "the coordinator has no queues for rows");
                    return turns.turn_off();
                }
                tracing::debug!(%status, "the session for turns at rows has ended");
                turns.disconnect();
                sleep(TURN_RECONNECT / 4).await;
                requests = turns.connect(opening.clone());
            }
        };
        *self.task.lock() = Some(AbortOnDropHandle::new(tokio::spawn(run)));
    }

    pub(super) fn disconnected(&self) {
        *self.registrar.connection.lock() = None;
        *self.task.lock() = None;
        self.registrar.turns.disconnect();
    }
}

async fn exchange(
    turns: &Turns,
    (channel, authorization): Connection,
    requests: Requests,
) -> Result<(), Status> {
    let requests = authorized(UnboundedReceiverStream::new(requests), authorization);
    let mut events = TurnsClient::new(channel)
        .session(requests)
        .await?
        .into_inner();
    while let Some(event) = events.message().await? {
        event.body.into_iter().for_each(|event| turns.handle(event));
    }
    Err(Status::unavailable("the coordinator has closed the stream"))
}
