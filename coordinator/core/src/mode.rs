//! The transaction modes and the rules that differ between them.

/// How a branch is finished.
///
/// An order says whether the branch reported phase one. If not, the agent checks its own records to
/// see whether phase one ran, and blocks a late one. Each variant describes what this means for a
/// rollback. In a commit, every branch has reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Mode {
    /// Undone from the images in the database's undo log. If phase one was not reported: no undo
    /// record means that nothing was committed locally, and a late commit must fail.
    At,
    /// Prepared in the database, then committed or rolled back there. If phase one was not
    /// reported: no prepared transaction means nothing to roll back, and a late prepare must fail.
    Xa,
    /// Tried, then confirmed or canceled by application code. If phase one was not reported: no
    /// record of the try means an empty cancel, and a late try must fail.
    Tcc,
    /// Committed immediately and compensated by application code. If phase one was not reported:
    /// the step is compensated only if there is a record of it, and a late step must fail.
    Saga,
    /// Votes, pre-commits once all have agreed, then commits. If phase one was not reported: there
    /// is no yes vote to revoke, and a late one must fail.
    ThreePhase,
    /// A message delivery to a subscription. Its transaction starts out committing, so it has no
    /// phase one and no rollback.
    Message,
    /// A [named lock](crate::TakeLock). It receives no orders.
    Lock,
}

/// The kind of resource that a branch refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResourceKind {
    /// A name that is bound to a database.
    Database,
    /// The name of an action: an operation that agents perform with the arguments in the branch's
    /// payload.
    Action,
    /// The built-in resource of named locks, [`LOCKS`](crate::LOCKS).
    Locks,
}

/// The order in which the branches of a rollback are undone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UndoOrder {
    /// Branches of the same resource are undone one at a time, newest first.
    LastOfResourceFirst,
    /// Branches of this mode are undone one at a time, newest first, across all resources.
    LastOfModeFirst,
    /// Branches do not wait for each other.
    Concurrent,
}

impl Mode {
    /// The modes that receive orders.
    pub const ALL: [Self; 6] = [
        Self::At,
        Self::Xa,
        Self::Tcc,
        Self::Saga,
        Self::ThreePhase,
        Self::Message,
    ];

    /// Returns the mode's name, as shown to operators.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::At => "AT",
            Self::Xa => "XA",
            Self::Tcc => "TCC",
            Self::Saga => "Saga",
            Self::ThreePhase => "3PC",
            Self::Message => "Message",
            Self::Lock => "Lock",
        }
    }

    /// Returns whether branches join through a registration. The state machine creates message and
    /// lock branches itself.
    #[must_use]
    pub const fn is_registered(self) -> bool {
        !matches!(self, Self::Message | Self::Lock)
    }

    /// Returns whether branches hold global row locks. In other modes, the application provides
    /// isolation.
    #[must_use]
    pub const fn takes_row_locks(self) -> bool {
        matches!(self.resource_kind(), ResourceKind::Database)
    }

    /// Returns whether a branch may carry a payload for its orders, such as an action's arguments
    /// or the name of a prepared XA transaction. AT keeps its data in the database.
    #[must_use]
    pub const fn takes_payload(self) -> bool {
        !matches!(self, Self::At | Self::Lock)
    }

    pub(crate) const fn resource_kind(self) -> ResourceKind {
        match self {
            Self::At | Self::Xa => ResourceKind::Database,
            Self::Tcc | Self::Saga | Self::ThreePhase | Self::Message => ResourceKind::Action,
            Self::Lock => ResourceKind::Locks,
        }
    }

    /// Returns whether branches receive a pre-commit order before their commit order.
    pub(crate) const fn is_pre_committed(self) -> bool {
        matches!(self, Self::ThreePhase)
    }

    /// Returns the rollback ordering. Commits need no ordering, because committing one branch
    /// cannot block another.
    pub(crate) const fn undo_order(self) -> UndoOrder {
        match self {
            // A later branch's before-image of a row contains the earlier branch's change.
            Self::At => UndoOrder::LastOfResourceFirst,
            Self::Saga => UndoOrder::LastOfModeFirst,
            // Branches of these modes have not made their changes visible, so they can be undone in
            // any order.
            Self::Xa | Self::Tcc | Self::ThreePhase | Self::Message | Self::Lock => {
                UndoOrder::Concurrent
            }
        }
    }
}
