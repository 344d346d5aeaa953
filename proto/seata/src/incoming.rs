//! Decodes the messages that Seata's clients send.

use bytes::Buf as _;

use crate::{Client, GlobalStatus, Unreadable};

/// The message of one frame.
#[derive(Debug, PartialEq, Eq)]
pub enum Incoming {
    /// A heartbeat, which must be echoed.
    Heartbeat,
    /// A client's registration. It is the first message, and is sent again for each resource that
    /// is added later.
    Hello(Hello),
    /// A request, whose response must use the frame's id.
    Request(Request),
    /// Several requests, each with its own id.
    Merged(Vec<(u32, Request)>),
    /// The response to a phase-two order.
    Finished(Finished),
}

/// Seata's RegisterTM and RegisterRM.
#[derive(Debug, PartialEq, Eq)]
pub struct Hello {
    /// The client library.
    pub client: Client,
    /// The name of the application.
    pub application: String,
    /// The application's transaction service group.
    pub group: String,
    /// Comma-separated database URLs and action names. `None` for a transaction manager.
    pub resources: Option<String>,
}

/// A client's request. Unnamed string fields are XIDs.
#[derive(Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "Seata's own names")]
pub enum Request {
    GlobalBegin {
        timeout_ms: i32,
        name: String,
    },
    GlobalCommit(String),
    GlobalRollback(String),
    GlobalStatus(String),
    /// Reports a transaction's status. Sent only by Seata's saga state machine engine.
    GlobalReport(String, GlobalStatus),
    BranchRegister(Branch),
    GlobalLockQuery(Branch),
    BranchReport {
        xid: String,
        branch: u64,
        status: BranchStatus,
        data: String,
    },
}

/// A branch registration or a lock query.
#[derive(Debug, PartialEq, Eq)]
pub struct Branch {
    /// The XID. Empty in a lock query from outside any transaction.
    pub xid: String,
    /// The branch's mode.
    pub kind: BranchType,
    /// The database URL or action name.
    pub resource: String,
    /// The lock keys, in the format that [`names::lock_keys`](crate::names::lock_keys) parses.
    pub rows: String,
    /// Application data, which is returned with the branch's orders.
    pub data: String,
}

/// The modes, with their numbers on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub enum BranchType {
    At = 0,
    Tcc = 1,
    StateMachine = 2,
    Xa = 3,
    Saga = 4,
}

/// The branch status that a client reports, reduced to the cases that matter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BranchStatus {
    /// Phase one failed or was rolled back locally. In AT, its outcome may be unknown to the client.
    PhaseOneFailed,
    /// Phase one timed out.
    PhaseOneTimedOut,
    /// The commit failed and can be retried. Seata's saga engine uses this status to ask for
    /// forward recovery.
    RetryCommit,
    /// The rollback failed and can be retried. Seata's saga engine uses this status to ask for
    /// compensation.
    RetryRollback,
    /// XA only: the database has nothing to commit.
    ReadOnly,
    /// The branch is committed.
    Committed,
    /// The branch is rolled back.
    RolledBack,
    /// The order failed permanently.
    Never,
    /// XA only: the database does not know the transaction.
    NotPrepared,
    /// Any other status. It counts as a failure, and the order can be retried.
    Other,
    /// Phase one is in progress or has succeeded.
    PhaseOneOk,
}

/// The result of an order.
#[derive(Debug, PartialEq, Eq)]
pub struct Finished {
    /// The message of the exception that the client raised, if any. If set, the other fields are
    /// empty.
    pub failure: Option<String>,
    /// The XID from the order.
    pub xid: String,
    /// The branch id from the order.
    pub branch: u64,
    /// The branch's resulting status.
    pub status: BranchStatus,
}

type Read<T> = Result<T, Unreadable>;

impl Incoming {
    pub(crate) fn read(body: &[u8], is_one_way: bool) -> Read<Self> {
        let mut fields = Fields(body);
        Ok(match fields.0.try_get_u16()? {
            code @ (101 | 103) => {
                let (version, application) = (fields.text()?, fields.text()?);
                let (group, _extra) = (fields.text()?, fields.text()?);
                Self::Hello(Hello {
                    client: if code == 101 && is_one_way {
                        Client::Go
                    } else {
                        Client::java(&version)
                    },
                    application,
                    group,
                    resources: (code == 103).then(|| fields.long_text()).transpose()?,
                })
            }
            4 | 6 => {
                let failure = (fields.0.try_get_u8()? == 0)
                    .then(|| fields.text())
                    .transpose()?;
                let (_code, xid, branch) = (
                    fields.0.try_get_u8()?,
                    fields.text()?,
                    fields.0.try_get_u64()?,
                );
                Self::Finished(Finished {
                    failure,
                    xid,
                    branch,
                    status: fields.status()?,
                })
            }
            59 => {
                let (_length, count, mut all) =
                    (fields.0.try_get_u32()?, fields.0.try_get_u16()?, Vec::new());
                for _ in 0..count {
                    let code = fields.0.try_get_u16()?;
                    all.push((0, fields.request(code)?));
                }
                // The ids of the batched requests follow. Clients that expect all responses in one
                // frame may omit them.
                for (id, _) in &mut all {
                    *id = fields.0.try_get_u32().unwrap_or(0);
                }
                Self::Merged(all)
            }
            code => Self::Request(fields.request(code)?),
        })
    }
}

struct Fields<'a>(&'a [u8]);

impl Fields<'_> {
    fn request(&mut self, code: u16) -> Read<Request> {
        Ok(match code {
            1 => Request::GlobalBegin {
                timeout_ms: self.0.try_get_i32()?,
                name: self.text()?,
            },
            7 => Request::GlobalCommit(self.xid()?),
            9 => Request::GlobalRollback(self.xid()?),
            15 => Request::GlobalStatus(self.xid()?),
            17 => Request::GlobalReport(self.xid()?, GlobalStatus::reported(self.0.try_get_u8()?)),
            11 => Request::BranchRegister(self.branch()?),
            21 => Request::GlobalLockQuery(self.branch()?),
            13 => {
                let (xid, branch, status) = (self.text()?, self.0.try_get_u64()?, self.status()?);
                let (_resource, data, _kind) =
                    (self.text()?, self.long_text()?, self.0.try_get_u8()?);
                Request::BranchReport {
                    xid,
                    branch,
                    status,
                    data,
                }
            }
            _ => return Err(Unreadable::Type("message", code)),
        })
    }

    /// Reads an XID and skips the unused string that follows it.
    fn xid(&mut self) -> Read<String> {
        Ok((self.text()?, self.text()?).0)
    }

    fn branch(&mut self) -> Read<Branch> {
        use BranchType::{At, Saga, StateMachine, Tcc, Xa};
        let (xid, number) = (self.text()?, self.0.try_get_u8()?);
        let kind = [At, Tcc, StateMachine, Xa, Saga]
            .into_iter()
            .find(|kind| *kind as u8 == number);
        Ok(Branch {
            xid,
            kind: kind.ok_or(Unreadable::Type("branch", number.into()))?,
            resource: self.text()?,
            rows: self.long_text()?,
            data: self.long_text()?,
        })
    }

    fn status(&mut self) -> Read<BranchStatus> {
        Ok(match self.0.try_get_u8()? {
            1 | 2 => BranchStatus::PhaseOneOk,
            3 => BranchStatus::PhaseOneFailed,
            4 => BranchStatus::PhaseOneTimedOut,
            6 => BranchStatus::RetryCommit,
            9 => BranchStatus::RetryRollback,
            5 => BranchStatus::Committed,
            8 => BranchStatus::RolledBack,
            7 | 10 => BranchStatus::Never,
            11 | 12 => BranchStatus::NotPrepared,
            13 => BranchStatus::ReadOnly,
            _ => BranchStatus::Other,
        })
    }

    fn text(&mut self) -> Read<String> {
        let length = self.0.try_get_u16()?;
        self.take(length.into())
    }

    fn long_text(&mut self) -> Read<String> {
        let length = self.0.try_get_u32()?;
        self.take(length as usize)
    }

    /// Reads a string lossily, because row keys may be any bytes. Keys that become equal only share
    /// a lock, which is safe.
    fn take(&mut self, length: usize) -> Read<String> {
        let bytes = self.0.split_off(..length).ok_or(Unreadable::Damaged)?;
        Ok(String::from_utf8_lossy(bytes).into_owned())
    }
}
