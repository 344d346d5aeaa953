//! The gRPC service for half messages, which are published only if the sender's local work commits.
//! It is for services without an agent.

use std::{collections::BTreeMap, sync::Arc};

use accede_core::{Attempt, Command, Epoch, FinishBranch, Outcome, Reply};
use accede_proto::{
    message::QUESTIONS,
    v1::{
        Empty, HalfMessage, NewHalfMessage, OutgoingMessage, PrepareMessage,
        half_messages_server::HalfMessages, new_half_message::Content,
    },
};
use bytes::Bytes;
use tonic::{Request, Response, Status};

use super::{branches::may_serve, names, refused};
use crate::{
    clock,
    context::ServerContext,
    limits::ASK_AFTER,
    wire::{
        convert::{self, Checked, messages::delivery},
        refusal,
    },
};

/// The `HalfMessages` service.
pub(crate) struct HalfMessagesService(pub(crate) Arc<ServerContext>);

impl HalfMessagesService {
    /// Returns the command that cancels a half message's check-back (the query to its sender about
    /// the outcome), or `None` if the check-back has already ended.
    fn ending(&self, half: &HalfMessage) -> Checked<Option<FinishBranch>> {
        let (state, xid) = (self.0.state.read(), convert::xid(half.xid)?);
        let Some(known) = state
            .transaction(xid)
            .filter(|known| !known.status().has_ended())
        else {
            return Ok(None);
        };
        let is_asked =
            known.is_message() && known.name().strip_prefix(QUESTIONS) == Some(&half.answerer);
        let id = half.message.as_ref().map(|message| &message.message_id);
        match known.branches() {
            [branch] if is_asked && id == Some(&delivery(branch).message_id) => {
                Ok(Some(FinishBranch {
                    xid,
                    branch: branch.id(),
                    attempt: Attempt(0),
                    epoch: Epoch(0),
                    outcome: Outcome::Finished,
                }))
            }
            _ => Err(Box::new(refusal::invalid(format!(
                "transaction {xid} is not this half message; send the response of Prepare unchanged"
            )))),
        }
    }

    async fn end(&self, half: HalfMessage, sends: bool) -> Checked<()> {
        let ending = self.ending(&half)?;
        if sends {
            self.0.publish(half.message.unwrap_or_default()).await?;
        }
        let Some(finish) = ending else { return Ok(()) };
        let about = (Some(finish.xid), None);
        self.0
            .execute_with(Command::FinishBranch(finish), about, names::done)
            .await
    }

    async fn answer(
        &self,
        request: Request<HalfMessage>,
        sends: bool,
    ) -> Result<Response<Empty>, Status> {
        may_serve(&request, &request.get_ref().answerer)?;
        self.end(request.into_inner(), sends)
            .await
            .map_err(refused)?;
        Ok(Response::new(Empty {}))
    }
}

#[tonic::async_trait]
impl HalfMessages for HalfMessagesService {
    async fn prepare(
        &self,
        request: Request<NewHalfMessage>,
    ) -> Result<Response<HalfMessage>, Status> {
        may_serve(&request, &request.get_ref().answerer)?;
        let new = request.into_inner();
        let id = uuid::Uuid::new_v4();
        let headers: BTreeMap<_, _> = new.headers.into_iter().collect();
        let message = OutgoingMessage {
            message_id: Bytes::copy_from_slice(id.as_bytes()),
            topic: new.topic,
            key: new.key,
            headers: if headers.is_empty() {
                String::new()
            } else {
                serde_json::json!(headers).to_string()
            },
            body: match new.content {
                Some(Content::Body(bytes)) => bytes,
                Some(Content::Text(text)) => text.into(),
                None => Bytes::new(),
            },
            created_ms: clock::wall().0,
            may_go_unheard: false,
        };
        let prepare = convert::messages::prepare(PrepareMessage {
            message: Some(message.clone()),
            answerer: new.answerer.clone(),
            ask_after_ms: match new.ask_after_ms {
                0 => clock::millis(ASK_AFTER) as u32,
                ms => ms,
            },
        });
        let take = |reply| match reply {
            Reply::MessagePrepared(xid) => Ok(xid),
            other => Err(other),
        };
        let command = Command::PrepareMessage(prepare.map_err(refused)?);
        let xid = self
            .0
            .execute_with(command, (None, None), take)
            .await
            .map_err(refused)?;
        Ok(Response::new(HalfMessage {
            id: id.to_string(),
            xid: xid.get(),
            answerer: new.answerer,
            message: Some(message),
        }))
    }

    async fn confirm(&self, request: Request<HalfMessage>) -> Result<Response<Empty>, Status> {
        self.answer(request, true).await
    }

    async fn cancel(&self, request: Request<HalfMessage>) -> Result<Response<Empty>, Status> {
        self.answer(request, false).await
    }
}
