//! Encodes and decodes the requests that a transaction remembers in order to answer retries,
//! including their refusals.

use super::Get;
use super::{get_decision, put_decision};
use crate::{
    codec::{
        DecodeError, Reader, Writer, get_branch_id, get_request, get_requester_xid, get_xid,
        put_request, put_xid,
    },
    reply::Rejection,
    row_lock::TicketId,
    transaction::{Answer, Request},
};

pub(super) fn put_request_record(w: &mut Writer, request: &Request) {
    put_request(w, request.id);
    w.fixed(request.content);
    match &request.answer {
        Answer::Waiting(ticket) => {
            w.u8(1);
            w.varint(ticket.0);
        }
        Answer::Registered {
            branch,
            give_up_ms,
            keep_open,
        } => {
            w.u8(if *keep_open { 6 } else { 2 });
            w.varint(branch.0.into());
            w.varint((*give_up_ms).into());
        }
        Answer::HeldElsewhere(branch) => {
            w.u8(7);
            w.varint(branch.0.into());
        }
        Answer::LocksFree => w.u8(3),
        Answer::Withdrawn => w.u8(4),
        Answer::Refused(rejection) => {
            w.u8(5);
            put_rejection(w, rejection);
        }
    }
}

pub(super) fn get_request_record(r: &mut Reader<'_>) -> Get<Request> {
    Ok(Request {
        id: get_request(r)?,
        content: r.fixed()?,
        answer: match r.u8()? {
            1 => Answer::Waiting(TicketId(r.varint()?)),
            tag @ (2 | 6) => Answer::Registered {
                branch: get_branch_id(r)?,
                give_up_ms: r.small("time in milliseconds")?,
                keep_open: tag == 6,
            },
            7 => Answer::HeldElsewhere(get_branch_id(r)?),
            3 => Answer::LocksFree,
            4 => Answer::Withdrawn,
            5 => Answer::Refused(get_rejection(r)?),
            tag => {
                return Err(DecodeError::UnknownTag {
                    what: "answer",
                    tag,
                });
            }
        },
    })
}

/// Encodes a refusal. Only the refusals that are remembered for retries have an encoding.
fn put_rejection(w: &mut Writer, rejection: &Rejection) {
    match rejection {
        Rejection::CommitAsked => w.u8(1),
        Rejection::ResourceUnknown => w.u8(2),
        Rejection::HolderRollingBack { holder } => {
            w.u8(3);
            put_xid(w, *holder);
        }
        Rejection::Deadlock { cycle } => {
            w.u8(4);
            w.list(cycle, |w, xid| put_xid(w, *xid));
        }
        Rejection::LockWaitTimedOut { holder } => {
            w.u8(5);
            put_xid(w, *holder);
        }
        Rejection::AlreadyDecided(decision) => {
            w.u8(6);
            put_decision(w, *decision);
        }
        Rejection::HolderBlocked { holder } => {
            w.u8(7);
            put_xid(w, *holder);
        }
        Rejection::ResourceIsAction => w.u8(8),
        Rejection::ResourceIsDatabase => w.u8(9),
        other @ (Rejection::TooLarge { .. }
        | Rejection::Malformed(_)
        | Rejection::LeaseEnded
        | Rejection::NoWorkerLeft
        | Rejection::OutsideLease
        | Rejection::TooManyOpen { .. }
        | Rejection::NotBegun
        | Rejection::Forgotten
        | Rejection::DifferentContent
        | Rejection::Withdrawn
        | Rejection::ResourceMismatch { .. }
        | Rejection::TooManyBranches { .. }
        | Rejection::PayloadsFull { .. }
        | Rejection::TooManyWaiting { .. }
        | Rejection::BranchUnknown
        | Rejection::BranchState(_)
        | Rejection::NotStuck
        | Rejection::OtherSaga
        | Rejection::OtherCommitsLast { .. }
        | Rejection::ResourceNeeded { .. }
        | Rejection::ActionUnknown { .. }
        | Rejection::NobodyListens { .. }
        | Rejection::SubscriptionFull { .. }
        | Rejection::MessagesFull
        | Rejection::BehindRefused
        | Rejection::SubscriptionUnknown
        | Rejection::SubscribedToOther { .. }
        | Rejection::ResourceIsSubscription) => unreachable!("{other:?} is never remembered"),
    }
}

fn get_rejection(r: &mut Reader<'_>) -> Get<Rejection> {
    Ok(match r.u8()? {
        1 => Rejection::CommitAsked,
        2 => Rejection::ResourceUnknown,
        3 => Rejection::HolderRollingBack {
            holder: get_xid(r)?,
        },
        4 => Rejection::Deadlock {
            cycle: r.list(get_requester_xid)?,
        },
        5 => Rejection::LockWaitTimedOut {
            holder: get_requester_xid(r)?,
        },
        6 => Rejection::AlreadyDecided(get_decision(r)?),
        7 => Rejection::HolderBlocked {
            holder: get_xid(r)?,
        },
        8 => Rejection::ResourceIsAction,
        9 => Rejection::ResourceIsDatabase,
        tag => {
            return Err(DecodeError::UnknownTag {
                what: "refusal",
                tag,
            });
        }
    })
}
