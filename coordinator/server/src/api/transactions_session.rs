//! Handles the session of one transaction manager.

use std::sync::Arc;

use accede_core::{Command, Commit, EndLease, LeaseWorker, ProcessId, Reply, WorkerId, Xid};
use accede_proto::header;
use accede_proto::v1::{
    Begin, OpenTransactionSession, TransactionEvent, TransactionRequest, transaction_event,
    transaction_request::Body,
};
use tonic::{Request, Status, Streaming};

use super::{
    Incoming, first, held, proofs, read_chunk, registry::SessionRegistrations, while_valid,
};
use crate::{
    access::Caller,
    clock,
    context::ServerContext,
    dispatch::sessions::{TransactionAsk, TransactionCall, TransactionSession},
    pipeline::{queue::Job, reply_to::ReplyTo},
    wire::{
        convert::{self, services},
        output::Output,
        refusal,
    },
};

/// Reads and handles the requests of a client's session until it ends.
pub(super) async fn run(
    context: Arc<ServerContext>,
    request: Request<Streaming<TransactionRequest>>,
    output: Arc<Output<TransactionEvent>>,
) {
    let _presence = context.processes.note_session(&request, "service");
    let sent_through = request.metadata().get(header::SENT_THROUGH);
    let sent_through = sent_through.and_then(|xid| xid.to_str().ok()?.parse().ok());
    let (caller, mut requests) = (Caller::of(&request), request.into_inner());
    let opening = match first(&context, &mut requests).await {
        Ok(opening) => opening,
        Err(status) => return output.fail(status),
    };
    context.metrics.transaction_sessions.increment(1);
    if let Some((session, worker)) = open(&context, (opening, sent_through), &output).await {
        let registrations = SessionRegistrations::new(&context, caller.clone());
        let read = read(&context, &mut requests, &session, (worker, registrations));
        while_valid(&context, &caller, &output, read).await;
        tracing::debug!(
            process = session.process.0,
            worker = worker.0,
            "a transaction manager disconnected"
        );
    }
    context.metrics.transaction_sessions.decrement(1);
    output.finish();
}

async fn open(
    context: &ServerContext,
    (opening, sent_through): (TransactionRequest, Option<u64>),
    output: &Arc<Output<TransactionEvent>>,
) -> Option<(Arc<TransactionSession>, WorkerId)> {
    let tag = opening.tag;
    let mut session = TransactionSession {
        process: ProcessId(0),
        output: Arc::clone(output),
        cluster: context.cluster.clone(),
        metrics: Arc::clone(&context.metrics),
        victims: Arc::clone(&context.victims),
        declares_resends: sent_through.is_some(),
        require_proof: false,
    };
    let Some(Body::Open(open)) = opening.body else {
        let text = "the first request of a session must be its opening frame";
        session.refuse(tag, refusal::invalid(text));
        return None;
    };
    session.require_proof = open.require_proof;
    let command = match lease(context, open) {
        Ok(command) => command,
        Err(refusal) => {
            session.refuse(tag, *refusal);
            return None;
        }
    };
    session.process = command.process;
    let client = command.name.clone();
    match context.execute(Command::LeaseWorker(command)).await {
        Ok(Reply::Leased(lease)) => {
            let worker = lease.worker;
            if let Some(sent) = sent_through {
                let sent_before = sent.max(lease.begun_through.map_or(0, Xid::get));
                context.with_calls(|calls| calls.note_session(worker, sent_before));
            }
            tracing::debug!(
                client,
                process = session.process.0,
                worker = worker.0,
                "a transaction manager connected"
            );
            let mut lease = convert::lease(&lease, &context.cluster);
            lease.proof_key = proofs::wire_key(context);
            session.push(tag, transaction_event::Body::Lease(lease));
            Some((Arc::new(session), worker))
        }
        other => {
            session.refuse(tag, refusal::of_answer(other, None, None));
            None
        }
    }
}

fn lease(
    context: &ServerContext,
    open: OpenTransactionSession,
) -> Result<LeaseWorker, Box<accede_proto::v1::Refusal>> {
    convert::cluster(&open.cluster_id, &context.cluster)?;
    Ok(LeaseWorker {
        process: convert::process(open.client)?,
        name: convert::name("client's name", open.client_name)?,
        worker: if open.has_worker {
            Some(worker(open.worker)?)
        } else {
            None
        },
    })
}

fn worker(number: u32) -> Result<WorkerId, Box<accede_proto::v1::Refusal>> {
    u16::try_from(number)
        .ok()
        .filter(|number| *number <= WorkerId::MAX.0)
        .map(WorkerId)
        .ok_or_else(|| {
            Box::new(refusal::invalid(format!(
                "{number} is not a worker id: the maximum is {}",
                WorkerId::MAX.0
            )))
        })
}

async fn read(
    context: &Arc<ServerContext>,
    requests: &mut Streaming<TransactionRequest>,
    session: &Arc<TransactionSession>,
    (worker, mut registrations): (WorkerId, SessionRegistrations),
) {
    let mut buffer = Vec::new();
    let mut jobs = Vec::new();
    loop {
        context.queue.wait_for_capacity().await;
        let Incoming::Requests(mut chunk) = read_chunk(
            context,
            requests,
            &session.output,
            std::mem::take(&mut buffer),
        )
        .await
        else {
            return;
        };
        let mut closing = None;
        for request in chunk.drain(..) {
            if let Some(Body::Close(_)) = request.body {
                closing = Some(());
                break;
            }
            let job = job(context, session, &mut registrations, request);
            let waiver = job
                .as_ref()
                .and_then(begun_xid)
                .and_then(|xid| proofs::waiver(xid, session.require_proof));
            jobs.extend(job.into_iter().chain(waiver));
        }
        context.queue.submit(jobs.drain(..));
        if closing.is_some() {
            drop(registrations);
            return close(context, session.process, worker).await;
        }
        buffer = chunk;
    }
}

/// Ends the lease of a client that closes its session, which rolls back its undecided transactions.
async fn close(context: &ServerContext, process: ProcessId, worker: WorkerId) {
    let ended = context
        .execute(Command::EndLease(EndLease { process, worker }))
        .await;
    if !matches!(ended, Ok(Reply::Ok)) {
        tracing::debug!(
            process = process.0,
            ?ended,
            "could not release a lease; it will expire"
        );
    }
}

/// Converts a client's request to a job for the driver, the task that writes commands to the log.
/// Returns `None` if the request was already handled.
fn job(
    context: &Arc<ServerContext>,
    session: &Arc<TransactionSession>,
    registrations: &mut SessionRegistrations,
    request: TransactionRequest,
) -> Option<Job> {
    let tag = request.tag;
    let call = |ask| {
        ReplyTo::Transactions(TransactionCall {
            session: Arc::clone(session),
            tag,
            ask,
        })
    };
    let service = |command: Command| {
        let ask = call(TransactionAsk::Service(command.xid()));
        Job::Command(command, ask)
    };
    let checked = match request.body {
        Some(Body::Begin(begin)) => return begin_job(context, session, begin, None),
        Some(Body::BeginUnderLock(under)) => {
            return begin_job(
                context,
                session,
                under.begin.unwrap_or_default(),
                Some(under.lock),
            );
        }
        Some(Body::TakeLock(take)) => services::take_lock(take, 0).map(service),
        Some(Body::ClaimKey(claim)) => services::claim_key(claim).map(service),
        Some(Body::TakeNumbers(take)) => services::take_numbers(take).map(service),
        Some(Body::CommitWithResult(commit)) => {
            services::commit_with_result(&commit).map(|commit| {
                let ask = held::delayed(
                    context,
                    commit.xid,
                    call(TransactionAsk::Decide(commit.xid, Some(clock::now()))),
                );
                Job::Command(Command::CommitWithResult(commit), ask)
            })
        }
        Some(Body::LeaseForIds(lease)) => convert::process(lease.client).map(|process| {
            Job::Command(Command::LeaseForIds(process), call(TransactionAsk::Renew))
        }),
        Some(Body::Announce(announce)) => Err(registrations.announce(announce).err()?),
        Some(Body::WatchService(watch)) => {
            Err(registrations.watch(context, session, watch.service).err()?)
        }
        Some(Body::Traced(traced)) => {
            return Some(context.job(
                context.trace(traced.xid, &traced.traceparent)?,
                ReplyTo::Nobody,
            ));
        }
        Some(Body::Commit(commit)) => convert::xid(commit.xid).map(|xid| {
            let command = Command::Commit(Commit { xid });
            context.job(
                command,
                held::delayed(
                    context,
                    xid,
                    call(TransactionAsk::Decide(xid, Some(clock::now()))),
                ),
            )
        }),
        Some(Body::RollBack(roll_back)) => convert::roll_back(roll_back).map(|command| {
            let ask = held::delayed(
                context,
                command.xid,
                call(TransactionAsk::Decide(command.xid, None)),
            );
            Job::Command(context.lock_waits.roll_back(command), ask)
        }),
        Some(Body::StartSaga(start)) => context.saga(start).map(|command| {
            let ask = held::delayed(
                context,
                command.xid,
                call(TransactionAsk::Saga(command.xid)),
            );
            Job::Command(Command::StartSaga(command), ask)
        }),
        Some(Body::Renew(renew)) => worker(renew.worker).map(|worker| {
            let command = LeaseWorker {
                process: session.process,
                name: String::new(),
                worker: Some(worker),
            };
            Job::Command(Command::LeaseWorker(command), call(TransactionAsk::Renew))
        }),
        Some(Body::GetOutcome(get)) => {
            convert::xid(get.xid).map(|xid| outcome_job(Arc::clone(session), tag, xid))
        }
        Some(Body::Open(_)) => Err(Box::new(refusal::invalid(
            "the session is already open; open another stream for another session",
        ))),
        Some(Body::Close(_)) => return None,
        None => Err(Box::new(refusal::invalid(
            "the request is empty or of a kind that this coordinator does not know",
        ))),
    };
    checked
        .map_err(|refusal| session.refuse(tag, *refusal))
        .ok()
}

fn begin_job(
    context: &ServerContext,
    session: &Arc<TransactionSession>,
    begin: Begin,
    lock: Option<u64>,
) -> Option<Job> {
    let bits = begin.xid;
    let checked = convert::begin(begin, session.process)
        .and_then(|begin| Ok((begin.xid, services::begin_under(begin, lock)?)));
    let (xid, command) = checked
        .map_err(|refusal| session.refuse_begin(bits, *refusal))
        .ok()?;
    if session.declares_resends {
        context.with_calls(|calls| calls.note_begin(xid));
    }
    let call = TransactionCall {
        session: Arc::clone(session),
        tag: 0,
        ask: TransactionAsk::Begin(xid),
    };
    Some(context.job(command, ReplyTo::Transactions(call)))
}

fn begun_xid(job: &Job) -> Option<Xid> {
    let (Job::Command(command, _) | Job::Deferred(command, _)) = job else {
        return None;
    };
    let is_begin = matches!(command, Command::Begin(_) | Command::BeginUnderLock(_));
    command.xid().filter(|_| is_begin)
}

fn outcome_job(session: Arc<TransactionSession>, tag: u64, xid: Xid) -> Job {
    Job::Read(Box::new(move |state| {
        let outcome = state
            .map_err(|error| refusal::of_submit_error(&error))
            .and_then(|state| convert::outcome(state, xid));
        match outcome {
            Ok(outcome) => session.push_outcome(tag, outcome),
            Err(refusal) => session.refuse(tag, refusal),
        }
    }))
}

/// The status for a stream that is opened during a shutdown.
pub(super) fn shutting_down() -> Status {
    refusal::status(&refusal::of_submit_error(
        &crate::wire::submit_error::SubmitError::ShuttingDown,
    ))
}
