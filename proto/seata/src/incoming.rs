//! What clients send.

use bytes::Buf as _;

use crate::{Client, Unreadable};

/// The message of one frame.
#[derive(Debug, PartialEq, Eq)]
pub enum Incoming {
    /// To be echoed.
    Heartbeat,
    /// The first message, and one more for each resource that comes later.
    Hello(Hello),
    /// To be answered under the frame's id.
    Request(Request),
    /// Several, each with an id of its own.
    Merged(Vec<(u32, Request)>),
    /// The answer to an order.
    Finished(Finished),
}

/// Seata's RegisterTM and RegisterRM.
#[derive(Debug, PartialEq, Eq)]
pub struct Hello {
    /// Which library it is.
    pub client: Client,
    /// The name of the application.
    pub application: String,
    /// URLs of databases and names of actions, with commas between them; `None` from a transaction manager.
    pub resources: Option<String>,
}

/// What a client asks. Texts without a name are XIDs.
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
    /// Only the engine for state machines sends it.
    GlobalReport,
    BranchRegister(Branch),
    GlobalLockQuery(Branch),
    BranchReport {
        xid: String,
        branch: u64,
        status: BranchStatus,
        data: String,
    },
}

/// A branch that wants to join, or rows that are asked about.
#[derive(Debug, PartialEq, Eq)]
pub struct Branch {
    /// Empty in a question from outside of any transaction.
    pub xid: String,
    /// Its mode.
    pub kind: BranchType,
    /// As in [`Hello::resources`].
    pub resource: String,
    /// For [`names::lock_keys`](crate::names::lock_keys).
    pub rows: String,
    /// Comes back with its orders.
    pub data: String,
}

/// The modes, with their numbers on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "their names say it")]
pub enum BranchType {
    At = 0,
    Tcc = 1,
    StateMachine = 2,
    Xa = 3,
    Saga = 4,
}

/// What a client says of a branch, as far as that makes a difference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BranchStatus {
    /// Its phase one did not work, or the client does not know.
    PhaseOneFailed,
    /// Of XA: the database has nothing to commit.
    ReadOnly,
    /// It is committed.
    Committed,
    /// It is rolled back.
    RolledBack,
    /// The order will never work.
    Never,
    /// Of XA: the database knows no such transaction.
    NotPrepared,
    /// Any other status. It counts as a failure; an order may work later.
    Other,
    /// Its phase one is under way or has worked.
    PhaseOneOk,
}

/// What came of an order.
#[derive(Debug, PartialEq, Eq)]
pub struct Finished {
    /// The text of an exception. The other fields are empty then.
    pub failure: Option<String>,
    /// As in the order.
    pub xid: String,
    /// As in the order.
    pub branch: u64,
    /// How it went.
    pub status: BranchStatus,
}

type Read<T> = Result<T, Unreadable>;

impl Incoming {
    pub(crate) fn read(body: &[u8], is_one_way: bool) -> Read<Self> {
        let mut fields = Fields(body);
        Ok(match fields.0.try_get_u16()? {
            code @ (101 | 103) => {
                let (version, application) = (fields.text()?, fields.text()?);
                let (_group, _extra) = (fields.text()?, fields.text()?);
                Self::Hello(Hello {
                    client: if code == 101 && is_one_way {
                        Client::Go
                    } else {
                        Client::java(&version)
                    },
                    application,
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
                // Clients that take all answers in one frame may leave the ids out.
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
            17 => {
                let (_xid, _status) = (self.xid()?, self.0.try_get_u8()?);
                Request::GlobalReport
            }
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

    /// With the unused text that follows it.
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
            3 | 4 => BranchStatus::PhaseOneFailed,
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

    /// Keys of rows may be any bytes. Those that then read the same only wait for each other.
    fn take(&mut self, length: usize) -> Read<String> {
        let bytes = self.0.split_off(..length).ok_or(Unreadable::Damaged)?;
        Ok(String::from_utf8_lossy(bytes).into_owned())
    }
}
