//! Encodes the messages that are sent to Seata's clients.

use bytes::BufMut as _;

use crate::BranchType;

/// The version reported to clients. With 2.6.0 or later, newer clients would send messages that
/// this crate does not support.
const SERVER_VERSION: &str = "2.5.0";

/// The message of one frame.
#[derive(Debug)]
pub enum Outgoing {
    /// The echo of a heartbeat.
    Heartbeat,
    /// The response to one request.
    Reply(Reply),
    /// The responses to merged requests, in request order.
    Merged(Vec<Reply>),
    /// A phase-two order.
    Order(Order),
}

/// The response to a client's request. Each variant is named after the request that it answers.
#[derive(Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "Seata's own names")]
pub enum Reply {
    RegisterTm,
    RegisterRm,
    GlobalBegin(Result<String, Failure>),
    GlobalCommit(GlobalStatus),
    GlobalRollback(GlobalStatus),
    GlobalStatus(GlobalStatus),
    GlobalReport(GlobalStatus),
    BranchRegister(Result<u64, Failure>),
    BranchReport(Result<(), Failure>),
    GlobalLockQuery(Result<bool, Failure>),
}

/// A failure, which the client raises as an exception with this code and message.
#[derive(Debug, PartialEq, Eq)]
pub struct Failure(pub FailureCode, pub String);

/// The failure codes that clients act on. The numbers of most other codes differ between versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureCode {
    /// Any other failure, which only the message describes.
    Other = 0,
    /// A row is locked. The client retries as many times as it is configured to.
    LockConflict = 2,
    /// A row is locked, and the client must roll its local transaction back instead of retrying.
    FailFast = 20,
    /// The code for `FailFast` in clients before Seata 2.0.
    FailFastInVersion1 = 19,
}

/// The status of a global transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "Seata's own names")]
pub enum GlobalStatus {
    Begin = 1,
    Committing = 2,
    CommitRetrying = 3,
    Rollbacking = 4,
    RollbackRetrying = 5,
    TimeoutRollbacking = 6,
    TimeoutRollbackRetrying = 7,
    Committed = 9,
    CommitFailed = 10,
    Rollbacked = 11,
    RollbackFailed = 12,
    TimeoutRollbacked = 13,
    TimeoutRollbackFailed = 14,
    /// The transaction is unknown. When Seata's saga engine reports this status, the saga failed
    /// and has nothing to compensate.
    Finished = 15,
}

impl GlobalStatus {
    /// Interprets the status that Seata's saga engine reports. As in Seata, a saga whose outcome is
    /// unknown is compensated.
    #[must_use]
    pub fn reported(number: u8) -> Self {
        use GlobalStatus::*;
        let known = [Begin, CommitRetrying, TimeoutRollbackRetrying];
        let mut known = known.into_iter().chain([Committed, Rollbacked, Finished]);
        known
            .find(|status| *status as u8 == number)
            .unwrap_or(RollbackRetrying)
    }
}

/// An order to finish a branch. All strings must match those that the branch registered with.
#[derive(Debug)]
#[allow(missing_docs, reason = "as in `Branch`")]
pub struct Order {
    pub commits: bool,
    pub xid: String,
    pub branch: u64,
    pub kind: BranchType,
    pub resource: String,
    pub data: Vec<u8>,
}

impl Outgoing {
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        match self {
            Self::Heartbeat => {}
            Self::Reply(reply) => reply.put(&mut bytes),
            Self::Merged(replies) => {
                let mut all = Vec::from((replies.len() as u16).to_be_bytes());
                replies.iter().for_each(|reply| reply.put(&mut all));
                bytes.put_u16(60);
                put_long(&mut bytes, &all);
            }
            Self::Order(order) => {
                bytes.put_u16(if order.commits { 3 } else { 5 });
                put_text(&mut bytes, &order.xid);
                bytes.put_u64(order.branch);
                bytes.put_u8(order.kind as u8);
                put_text(&mut bytes, &order.resource);
                put_long(&mut bytes, &order.data);
            }
        }
        bytes
    }
}

impl Reply {
    fn put(&self, bytes: &mut Vec<u8>) {
        match self {
            Self::RegisterTm | Self::RegisterRm => {
                bytes.put_u16(if *self == Self::RegisterTm { 102 } else { 104 });
                bytes.put_u8(1);
                put_text(bytes, SERVER_VERSION);
            }
            Self::GlobalBegin(xid) => {
                put_text(head(bytes, 2, xid), xid.as_deref().unwrap_or_default());
                put_text(bytes, "");
            }
            Self::GlobalCommit(status) => head(bytes, 8, &Ok(())).put_u8(*status as u8),
            Self::GlobalRollback(status) => head(bytes, 10, &Ok(())).put_u8(*status as u8),
            Self::GlobalStatus(status) => head(bytes, 16, &Ok(())).put_u8(*status as u8),
            Self::GlobalReport(status) => head(bytes, 18, &Ok(())).put_u8(*status as u8),
            Self::BranchRegister(id) => head(bytes, 12, id).put_u64(*id.as_ref().unwrap_or(&0)),
            Self::BranchReport(result) => _ = head(bytes, 14, result),
            Self::GlobalLockQuery(free) => {
                head(bytes, 22, free).put_u16((*free == Ok(true)).into())
            }
        }
    }
}

fn head<'a, T>(bytes: &'a mut Vec<u8>, code: u16, result: &Result<T, Failure>) -> &'a mut Vec<u8> {
    bytes.put_u16(code);
    match result {
        Ok(_) => bytes.put_slice(&[1, 0]),
        Err(Failure(code, text)) => {
            bytes.put_u8(0);
            put_text(bytes, text);
            bytes.put_u8(*code as u8);
        }
    }
    bytes
}

/// Writes a string, truncated to `i16::MAX` bytes because Java reads the length as signed.
fn put_text(bytes: &mut Vec<u8>, text: &str) {
    let length = text.floor_char_boundary(i16::MAX as usize);
    bytes.put_u16(length as u16);
    bytes.put_slice(&text.as_bytes()[..length]);
}

fn put_long(bytes: &mut Vec<u8>, content: &[u8]) {
    bytes.put_u32(content.len() as u32);
    bytes.put_slice(content);
}
