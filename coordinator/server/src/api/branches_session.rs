//! Handles the session of one resource manager.

use std::sync::Arc;

use accede_core::{Command, ProcessId, Resource, State, TableId, Xid};
use accede_proto::v1::{
    Attached, Backlog, BranchEvent, BranchRequest, Empty, LockWaitsSeen, MessagesSeen,
    OpenBranchSession, Refusal, branch_event, branch_finished::Result as End, branch_request::Body,
    refusal::Code,
};
use tonic::Streaming;

use super::{
    Incoming, audits::Auditor, first, held, read_chunk, registry::SessionRegistrations,
    while_valid, writers,
};
use crate::{
    access::Caller,
    api::names,
    clock,
    context::ServerContext,
    dispatch::{
        orders::Promises,
        sessions::{BranchAsk, BranchCall, BranchSession},
    },
    limits::{ASK_ENDED, RESOURCES_PER_AGENT},
    pipeline::{queue::Job, reply_to::ReplyTo},
    wire::{convert, output::Output, refusal, submit_error::SubmitError},
};

/// Reads and handles the requests of an agent's session until it ends.
pub(super) async fn run(
    context: Arc<ServerContext>,
    caller: Caller,
    mut requests: Streaming<BranchRequest>,
    output: Arc<Output<BranchEvent>>,
) {
    let opening = match first(&context, &mut requests).await {
        Ok(opening) => opening,
        Err(status) => return output.fail(status),
    };
    context.metrics.branch_sessions.increment(1);
    if let Some((session, resources)) = open(&context, &caller, opening, &output).await {
        let mut reader = Reader {
            session: Arc::clone(&session),
            resources,
            caller: caller.clone(),
            reported: Vec::new(),
            registrations: SessionRegistrations::new(&context, caller.clone()),
        };
        while_valid(
            &context,
            &caller,
            &output,
            reader.read(&context, &mut requests),
        )
        .await;
        context.orders.detach(&session);
        tracing::info!(agent = session.agent.0, "an agent disconnected");
    }
    context.metrics.branch_sessions.decrement(1);
    output.finish();
}

async fn open(
    context: &ServerContext,
    caller: &Caller,
    opening: BranchRequest,
    output: &Arc<Output<BranchEvent>>,
) -> Option<(Arc<BranchSession>, Vec<Resource>)> {
    let tag = opening.tag;
    let mut session = BranchSession {
        number: context.next_session(),
        agent: ProcessId(0),
        output: Arc::clone(output),
        orders: Arc::clone(&context.orders),
        metrics: Arc::clone(&context.metrics),
        victims: Arc::clone(&context.victims),
        written_tables: Arc::clone(&context.written_tables),
    };
    let Some(Body::Open(open)) = opening.body else {
        let text = "the first request of a session must be its opening frame";
        session.refuse(tag, refusal::invalid(text));
        return None;
    };
    let _names = context.names.lock().await;
    let (agent, name, resources) = match attach(context, caller, open).await {
        Ok(attached) => attached,
        Err(refusal) => {
            if refusal.code() != Code::NotLeader {
                tracing::warn!(reason = %refusal.message, "refused an agent");
            }
            session.refuse(tag, *refusal);
            return None;
        }
    };
    session.agent = agent;
    let Some(epoch) = context.leader_epoch() else {
        session.refuse(tag, refusal::of_submit_error(&SubmitError::NotLeader));
        return None;
    };
    let attached = Attached {
        cluster_id: context.cluster.clone(),
        epoch: epoch.0,
        proof_key: super::proofs::wire_key(context),
    };
    let response = BranchEvent {
        tag,
        body: Some(branch_event::Body::Attached(attached)),
    };
    let session = Arc::new(session);
    let names: Vec<&str> = resources.iter().map(|resource| &**resource).collect();
    tracing::info!(name, agent = agent.0, resources = ?names, "an agent attached");
    let served = if context.queue.is_rewound() {
        // The lost entries may have decided otherwise.
        &[]
    } else {
        &resources[..]
    };
    context
        .orders
        .attach(&session, name, None, served, Some(response));
    Some((session, resources))
}

/// Validates the opening frame, binds each resource name to its database or to an action, and
/// creates the agent's subscriptions.
async fn attach(
    context: &ServerContext,
    caller: &Caller,
    open: OpenBranchSession,
) -> Result<(ProcessId, String, Vec<Resource>), Box<Refusal>> {
    convert::cluster(&open.cluster_id, &context.cluster)?;
    let agent = convert::process(open.agent)?;
    let name = convert::name("agent's name", open.agent_name)?;
    convert::at_most(
        "the list of resources",
        open.resources.len(),
        RESOURCES_PER_AGENT,
    )?;
    let mut resources: Vec<Resource> = Vec::new();
    for announced in open.resources {
        let resource = convert::resource(&announced.name)?;
        caller.serves(&resource)?;
        let database = convert::database_id(&announced.database_id, &resource)?;
        if resources.contains(&resource) {
            return Err(Box::new(refusal::invalid(format!(
                "resource {resource:?} is listed twice"
            ))));
        }
        names::bind(context, (agent, &name), &resource, database).await?;
        resources.push(resource);
    }
    for announced in open.subscriptions {
        let subscribe = convert::messages::subscribe(announced)?;
        if !resources.contains(&subscribe.name) {
            return Err(Box::new(refusal::invalid(format!(
                "subscription {:?} is not among the agent's resources, so it would receive no \
                 messages; list it there as an action",
                subscribe.name
            ))));
        }
        names::subscribe(context, subscribe).await?;
    }
    Ok((agent, name, resources))
}

struct Reader {
    session: Arc<BranchSession>,
    /// The agent's resources. Requests share these names instead of allocating their own.
    resources: Vec<Resource>,
    caller: Caller,
    registrations: SessionRegistrations,
    /// The transactions whose held branches have reported in the current chunk of requests.
    reported: Vec<Xid>,
}

impl Reader {
    async fn read(
        &mut self,
        context: &Arc<ServerContext>,
        requests: &mut Streaming<BranchRequest>,
    ) {
        let mut buffer = Vec::new();
        let mut jobs = Vec::new();
        loop {
            context.queue.wait_for_capacity().await;
            let output = &self.session.output;
            let Incoming::Requests(mut chunk) =
                read_chunk(context, requests, output, std::mem::take(&mut buffer)).await
            else {
                return;
            };
            for request in chunk.drain(..) {
                let tag = request.tag;
                match self.job(context, request) {
                    Ok(job) => jobs.extend(job),
                    Err(refusal) if tag == 0 => {
                        tracing::warn!(
                            agent = self.session.agent.0,
                            reason = %refusal.message,
                            "ignored a message from an agent"
                        );
                        self.session.metrics.refused(refusal.code());
                    }
                    Err(refusal) => self.session.refuse(tag, *refusal),
                }
            }
            context.queue.submit(jobs.drain(..));
            // Only now, so that a caller's next read is queued behind the reports.
            for xid in self.reported.drain(..) {
                context.held_completions.notify(xid);
            }
            buffer = chunk;
        }
    }

    fn resource(&self, name: &str) -> Result<Resource, Box<Refusal>> {
        match self.resources.iter().find(|known| &***known == name) {
            Some(known) => Ok(Arc::clone(known)),
            None => self
                .caller
                .serves(name)
                .and_then(|()| convert::resource(name)),
        }
    }

    /// Converts an agent's request to a job for the driver, the task that writes commands to the
    /// log. Returns `None` if the request needs no job.
    fn job(
        &mut self,
        context: &Arc<ServerContext>,
        request: BranchRequest,
    ) -> Result<Option<Job>, Box<Refusal>> {
        let tag = request.tag;
        let reply_to = |ask| {
            ReplyTo::Branches(BranchCall {
                session: Arc::clone(&self.session),
                tag,
                ask,
            })
        };
        let job = |command, ask| Ok(Some(context.job(command, reply_to(ask))));
        match request.body {
            Some(Body::Register(wire)) => {
                let resource = self.resource(&wire.resource)?;
                let join = convert::register(&wire, self.session.agent, Arc::clone(&resource))?;
                let tables = TableId::all_in(&resource, &join.locks).collect();
                let ask = BranchAsk::Join(join.xid, resource, tables);
                job(Command::RegisterBranch(join), ask)
            }
            Some(Body::Hold(wire)) => {
                let resource = self.resource(&wire.resource)?;
                let hold = convert::hold(wire, self.session.agent, Arc::clone(&resource))?;
                let ask = BranchAsk::Join(hold.xid, resource, Vec::new());
                job(Command::HoldBranch(hold), ask)
            }
            Some(Body::CheckLocks(wire)) => {
                let resource = self.resource(&wire.resource)?;
                let check = convert::check_locks(&wire, Arc::clone(&resource))?;
                if wire.xid == 0 {
                    let now = context.clock.at();
                    context
                        .lock_waits
                        .note_ordinary(now, &resource, &check.locks);
                }
                let ask = BranchAsk::Join(check.xid, resource, Vec::new());
                job(Command::CheckLocks(check), ask)
            }
            Some(Body::Done(wire)) => {
                let done = convert::done(wire)?;
                self.caller
                    .serves_branch(&context.state, done.xid, done.branch)?;
                (context.lock_waits).note_done(
                    &context.state.read(),
                    (done.xid, done.branch),
                    context.clock.at(),
                );
                let ask = BranchAsk::Note(done.xid);
                job(Command::BranchDone(done), ask)
            }
            Some(Body::Withdrawn(wire)) => {
                let withdraw = convert::withdrawn(&wire)?;
                self.caller.serves(&wire.resource)?;
                let ask = BranchAsk::Note(withdraw.xid);
                job(Command::WithdrawBranch(withdraw), ask)
            }
            Some(Body::Doomed(wire)) => {
                let doom = convert::doomed(wire)?;
                let ask = BranchAsk::Note(doom.xid);
                job(Command::DoomBranch(doom), ask)
            }
            Some(Body::Finished(wire)) => {
                let evidence = wire.evidence();
                let is_success = matches!(wire.result, Some(End::Finished(_)));
                let auditor = self
                    .auditor(context, &wire.resource)
                    .ok()
                    .filter(|_| is_success);
                let (finish, in_progress) = convert::finished(wire)?;
                self.caller
                    .serves_branch(&context.state, finish.xid, finish.branch)?;
                if in_progress {
                    let agent = self.session.agent;
                    self.session
                        .orders
                        .in_progress(agent, finish.xid, finish.branch);
                    return Ok(None);
                }
                let branch = (finish.xid, finish.branch);
                if let Some(auditor) = auditor {
                    auditor.note_finished(branch, evidence);
                }
                (context.written_tables).note_finished(&context.state.read(), branch, clock::now());
                let ask = BranchAsk::Finish {
                    xid: finish.xid,
                    branch: finish.branch,
                    attempt: finish.attempt,
                    epoch: finish.epoch,
                    finished: finish.outcome == accede_core::Outcome::Finished,
                };
                if held::note_outcome(context, &finish) {
                    self.reported.push(finish.xid);
                    return Ok(Some(Job::Ahead(
                        Command::FinishBranch(finish),
                        reply_to(ask),
                    )));
                }
                job(Command::FinishBranch(finish), ask)
            }
            Some(Body::Blocked(wire)) => {
                let blocked = convert::blocked(wire)?;
                if !context.note_blocked(blocked) {
                    if tag != 0 {
                        self.session
                            .push(tag, branch_event::Body::Accepted(Empty {}));
                    }
                    return Ok(None);
                }
                let ask = BranchAsk::Note(blocked.xid);
                job(Command::Blocked(blocked), ask)
            }
            Some(Body::AskEnded(wire)) => {
                let ended = |state: &State, xids: &[Xid]| {
                    branch_event::Body::Ended(convert::ended(state, xids))
                };
                self.ask_about(tag, &wire.xids, ended).map(Some)
            }
            Some(Body::AskStanding(wire)) => {
                let standing = |state: &State, xids: &[Xid]| {
                    branch_event::Body::Standing(convert::standing(state, xids))
                };
                self.ask_about(tag, &wire.xids, standing).map(Some)
            }
            Some(Body::AskWriters(wire)) => {
                let call = self.about_writers(context, tag, &wire.resource)?;
                call.ask(wire)
            }
            Some(Body::AwaitWriters(wire)) => {
                let call = self.about_writers(context, tag, &wire.resource)?;
                call.wait(wire).map(|()| None)
            }
            Some(Body::RowsHidden(wire)) => {
                let call = self.about_writers(context, tag, &wire.resource)?;
                call.note_hidden(wire).map(|()| None)
            }
            Some(Body::DuplicateMet(wire)) => {
                let call = self.about_writers(context, tag, &wire.resource)?;
                call.note_duplicate(wire.xid).map(|()| None)
            }
            Some(Body::PromisesSeen(wire)) => {
                let resource = self.resource(&wire.resource)?;
                let seen = Promises {
                    waiting: wire.waiting.into(),
                    oldest_ms: wire.oldest_ms,
                    impossible: wire.impossible.into(),
                };
                let agent = self.session.agent;
                self.session.orders.promises_seen(agent, &resource, seen);
                self.session.metrics.went_alone(wire.alone.into());
                Ok(None)
            }
            Some(Body::AskName(wire)) => {
                let name = self.resource(&wire.name)?;
                let database = convert::database_id(&wire.database_id, &name)?;
                names::check_available(context, self.session.agent, name, database)?;
                self.session
                    .push(tag, branch_event::Body::Accepted(Empty {}));
                Ok(None)
            }
            Some(Body::Publish(wire)) => {
                let (publish, refused) = convert::messages::publish(wire)?;
                job(Command::Publish(publish), BranchAsk::Publish(refused))
            }
            Some(Body::PrepareMessage(wire)) => {
                let half = convert::messages::prepare(wire)?;
                job(Command::PrepareMessage(half), BranchAsk::PrepareMessage)
            }
            Some(Body::MessagesSeen(seen)) => {
                let expect = self.messages_seen(context, tag, seen)?;
                Ok(expect.map(|command| Job::Command(command, ReplyTo::Nobody)))
            }
            Some(Body::AskAudit(wire)) => {
                let audit = self.auditor(context, &wire.resource)?.audit(&wire);
                self.session.push(tag, branch_event::Body::Audit(audit));
                Ok(None)
            }
            Some(Body::Audited(wire)) => {
                self.auditor(context, &wire.resource)?.conclude(&wire)?;
                self.session
                    .push(tag, branch_event::Body::Accepted(Empty {}));
                Ok(None)
            }
            Some(Body::LockWaitsSeen(seen)) => {
                self.lock_waits_seen(context, tag, seen).map(|()| None)
            }
            Some(Body::Announce(announce)) => self.registrations.announce(announce).map(|()| None),
            Some(Body::Open(_)) => Err(Box::new(refusal::invalid(
                "the session is already open; open another stream to serve other resources",
            ))),
            None => Err(Box::new(refusal::invalid(
                "the request is empty or of a kind that this coordinator does not know",
            ))),
        }
    }

    fn auditor<'a>(
        &'a self,
        context: &'a ServerContext,
        resource: &str,
    ) -> Result<Auditor<'a>, Box<Refusal>> {
        Ok(Auditor {
            context,
            session: &self.session,
            resource: self.resource(resource)?,
        })
    }

    /// Records who blocks whom in a database, and ends the deadlocks that this proves.
    fn lock_waits_seen(
        &self,
        context: &ServerContext,
        tag: u64,
        seen: LockWaitsSeen,
    ) -> Result<(), Box<Refusal>> {
        let served = self.resources.iter().find(|name| ***name == seen.resource);
        let resource = served.ok_or_else(|| {
            refusal::invalid("an agent can report lock waits only for its own resources")
        })?;
        let (source, seen) = (
            (Arc::clone(resource), self.session.agent),
            convert::lock_waits(seen)?,
        );
        let (commands, victims) =
            (context.lock_waits).note(&context.state.read(), context.clock.at(), source, seen);
        let jobs = commands.into_iter();
        context
            .queue
            .submit(jobs.map(|command| Job::Command(command, ReplyTo::Nobody)));
        if tag != 0 {
            self.session.push(tag, branch_event::Body::Victims(victims));
        }
        Ok(())
    }

    /// Records a relay's report about its database's outbox. Returns the command that tells later
    /// leaders to expect a relay for that database, unless that is already logged or not needed.
    fn messages_seen(
        &self,
        context: &ServerContext,
        tag: u64,
        seen: MessagesSeen,
    ) -> Result<Option<Command>, Box<Refusal>> {
        let database = self.resource(&seen.database)?;
        let is_new = seen.needs_relay && !context.state.read().relayed().contains(&database);
        context.outboxes.note(seen);
        if tag != 0 {
            let oldest_ms = context
                .outboxes
                .oldest_anywhere_ms(&context.state.read(), context.clock.moment());
            self.session
                .push(tag, branch_event::Body::Backlog(Backlog { oldest_ms }));
        }
        Ok(is_new.then_some(Command::ExpectRelay(database)))
    }

    /// Builds a linearizable read about transactions. It is answered only by a leader that a
    /// majority has confirmed, and only after that leader's first log entry is applied.
    fn ask_about(
        &self,
        tag: u64,
        xids: &[u64],
        answer: fn(&State, &[Xid]) -> branch_event::Body,
    ) -> Result<Job, Box<Refusal>> {
        convert::at_most("the list of transactions", xids.len(), ASK_ENDED)?;
        let xids: Result<Vec<_>, _> = xids.iter().map(|bits| convert::xid(*bits)).collect();
        let xids = xids?;
        let session = Arc::clone(&self.session);
        Ok(Job::Read(Box::new(move |state| match state {
            Ok(state) => session.push(tag, answer(state, &xids)),
            Err(error) => session.refuse(tag, refusal::of_submit_error(&error)),
        })))
    }

    fn about_writers(
        &self,
        context: &Arc<ServerContext>,
        tag: u64,
        resource: &str,
    ) -> Result<writers::Call, Box<Refusal>> {
        Ok(writers::Call {
            context: Arc::clone(context),
            session: Arc::clone(&self.session),
            tag,
            resource: self.resource(resource)?,
        })
    }
}
