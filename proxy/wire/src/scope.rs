//! Whether a connection's local transactions belong to a global transaction, as set by
//! `accede.xid`.

use accede_proto::Xid;

/// The value of `accede.xid`, as the client has set it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Scope {
    /// The proxy only relays the local transactions.
    #[default]
    Plain,
    /// The local transactions are branches of this global transaction.
    Global(Xid),
    /// The local transactions belong to no global transaction, but wait for rows that a global
    /// transaction may still undo.
    Local,
    /// The global transaction accepts no more work, so the local transactions may only read.
    Closed,
}

impl Scope {
    /// The global transaction, if there is one.
    #[must_use]
    pub fn xid(self) -> Option<Xid> {
        match self {
            Self::Global(xid) => Some(xid),
            Self::Plain | Self::Local | Self::Closed => None,
        }
    }

    /// This scope, or `default` in place of [`Plain`](Self::Plain).
    #[must_use]
    pub fn or(self, default: Self) -> Self {
        if self == Self::Plain { default } else { self }
    }

    /// Whether statements that cannot be undone are refused.
    pub(crate) fn is_guarded(self) -> bool {
        matches!(self, Self::Global(_) | Self::Closed)
    }
}

impl From<Option<Xid>> for Scope {
    fn from(xid: Option<Xid>) -> Self {
        xid.map_or(Self::Plain, Self::Global)
    }
}
