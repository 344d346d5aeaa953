//! A request that adds a branch, or the result of a workflow's step.

use crate::{Error, Kind, gid, global::name, kept::Branch, wire};

/// A request, checked.
#[derive(Clone, Debug, PartialEq)]
pub struct Registration {
    /// The transaction.
    pub gid: String,
    /// Its kind.
    pub kind: Kind,
    /// What is added.
    pub branch: Branch,
}

impl Registration {
    /// Reads a request of gRPC.
    ///
    /// # Errors
    /// Says which field is wrong.
    pub fn from_grpc(wire: wire::Registration) -> Result<Self, Error> {
        let kind: Kind = wire.trans_type.parse()?;
        let field = |name: &str| wire.fields.get(name).cloned().unwrap_or_default();
        let branch = Branch {
            id: name("branch_id", wire.branch_id)?,
            op: kind.forward().to_owned(),
            payload: wire.payload,
            ..Branch::default()
        };
        let branch = match kind {
            Kind::Tcc => Branch {
                forward: field("confirm"),
                backward: field("cancel"),
                ..branch
            },
            Kind::Xa if field("url").is_empty() => {
                return Err(Error::Invalid("a branch of XA without a url would stay prepared for ever; pass phase2_url on to its service".to_owned()));
            }
            Kind::Xa => Branch {
                forward: field("url"),
                backward: field("url"),
                ..branch
            },
            Kind::Workflow => Branch {
                op: name("op", field("op"))?,
                status: name("status", field("status"))?,
                ..branch
            },
            Kind::Saga | Kind::Message => {
                return Err(Error::Invalid("sagas and messages register no branches; send their steps with the transaction".to_owned()));
            }
        };
        Ok(Self {
            gid: gid(&wire.gid)?,
            kind,
            branch,
        })
    }
}
