//! The sessions in which agents wait for their turns at rows.

use std::sync::Arc;

use accede_core::{
    Resource, Xid,
    turn_queues::{self, Id, LocalLocks, Row, Writer},
};
use accede_proto::v1::{
    self, Awaited, TakeTurn, TurnEvent, TurnRequest, turn_event, turn_request::Body,
    turns_server::Turns,
};
use tokio::time::sleep;
use tonic::{Request, Response, Status, Streaming};

use super::{Incoming, first, read_chunk, refused, while_valid};
use crate::{
    access::Caller,
    context::ServerContext,
    limits::{RESOURCES_PER_AGENT, TURN_REVIEW},
    wire::{
        convert::{self, Checked},
        output::{Output, OutputStream},
        refusal, row_locks,
    },
};

pub(super) struct TurnsService(pub(super) Arc<ServerContext>);

#[tonic::async_trait]
impl Turns for TurnsService {
    type SessionStream = OutputStream<TurnEvent>;

    async fn session(
        &self,
        request: Request<Streaming<TurnRequest>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        if !self.0.config.wait_first {
            return Err(Status::unimplemented("the setting wait_first is off"));
        }
        let (context, caller) = (Arc::clone(&self.0), Caller::of(&request));
        let mut requests = request.into_inner();
        let opening = first(&context, &mut requests).await?;
        let session = Session {
            number: context.next_session(),
            resources: resources(opening, &caller).map_err(refused)?,
            output: Output::new(),
            context,
        };
        let stream = OutputStream::new(Arc::clone(&session.output));
        tokio::spawn(session.run(caller, requests));
        Ok(Response::new(stream))
    }
}

fn resources(opening: TurnRequest, caller: &Caller) -> Checked<Vec<Resource>> {
    let Some(Body::Open(open)) = opening.body else {
        let text = "the first request of a session must be its opening frame";
        return Err(refusal::invalid(text).into());
    };
    let names = &open.resources;
    convert::at_most("the list of resources", names.len(), RESOURCES_PER_AGENT)?;
    let checked = |name: &String| caller.serves(name).and_then(|()| convert::resource(name));
    names.iter().map(checked).collect()
}

struct Session {
    context: Arc<ServerContext>,
    number: u64,
    resources: Vec<Resource>,
    output: Arc<Output<TurnEvent>>,
}

impl Session {
    async fn run(self, caller: Caller, mut requests: Streaming<TurnRequest>) {
        let (context, output) = (&self.context, &self.output);
        let read = async {
            let (resources, events) = (self.resources.clone(), Arc::clone(output));
            context
                .lock_waits
                .open_turns(self.number, resources, events);
            while let Incoming::Requests(chunk) =
                read_chunk(context, &mut requests, output, Vec::new()).await
            {
                for body in chunk.into_iter().filter_map(|request| request.body) {
                    self.handle(body);
                }
            }
        };
        while_valid(context, &caller, output, read).await;
        let (state, now) = (context.state.read(), context.clock.at());
        context.lock_waits.close_turns(&state, now, self.number);
        output.finish();
    }

    fn id(&self, number: u64) -> Id {
        let session = self.number;
        Id { session, number }
    }

    fn handle(&self, body: Body) {
        let (context, waits) = (&self.context, &self.context.lock_waits);
        let (state, now) = (context.state.read(), context.clock.at());
        let respond = |body| self.output.push(TurnEvent { body: Some(body) });
        match body {
            Body::Take(take) => match self.request(&take) {
                Some(request) => {
                    if waits.take_turn(&state, now, request) {
                        tokio::spawn(review(Arc::clone(context)));
                    }
                }
                None => respond(turn_event::Body::Proceed(take.ticket)),
            },
            Body::GiveBack(ticket) => waits.give_back_turn(&state, now, self.id(ticket)),
            Body::AskAwaited(ask) => respond(turn_event::Body::Awaited(Awaited {
                ticket: ask.ticket,
                is_awaited: Xid::new(ask.xid).is_some_and(|xid| waits.is_awaited(xid)),
            })),
            Body::Blockers(blockers) => {
                if let Some(xid) = Xid::new(blockers.xid) {
                    waits.note_blockers(now, xid, blockers.database_sessions);
                }
            }
            Body::Open(_) => {}
        }
    }

    /// Returns `None` for an invalid request, which goes ahead like any other in trouble.
    fn request(&self, take: &TakeTurn) -> Option<turn_queues::Request> {
        let resource = self.resources.iter().find(|it| ***it == take.resource)?;
        let local = Writer::Local(self.id(take.local_transaction));
        Some(turn_queues::Request {
            ticket: self.id(take.ticket),
            writer: Xid::new(take.xid).map_or(local, Writer::Global),
            row: Row {
                resource: Arc::clone(resource),
                key: row_locks::key(&take.row).ok()?,
            },
            table: convert::name("table", take.table.clone()).ok()?.into(),
            limit_ms: take.wait_limit_ms.into(),
            local_locks: match take.local_locks() {
                v1::LocalLocks::None => LocalLocks::None,
                v1::LocalLocks::Known => LocalLocks::Known,
                v1::LocalLocks::Unknown => LocalLocks::Unknown,
            },
            database_session: Some(take.database_session).filter(|session| *session != 0),
        })
    }
}

/// Looks for waiters that are in trouble, for as long as there are any waiters.
async fn review(context: Arc<ServerContext>) {
    loop {
        sleep(TURN_REVIEW).await;
        let (state, now) = (context.state.read(), context.clock.at());
        if !context
            .lock_waits
            .review_turns(&state, &context.victims, now)
        {
            return;
        }
    }
}
