//! Tracks what each resource name refers to, and the memory used by payloads.

use crate::{
    command::Command,
    id::{Resource, Xid},
    limits::MAX_PAYLOAD_BYTES_IN_ALL,
    mode::ResourceKind,
    reply::Rejection,
    row_lock::LockRequest,
    state::{Parked, State},
};

impl State {
    /// Checks that a request's resource exists and is of the right kind: a database or an action.
    pub(crate) fn check_resource(&self, lock_request: &LockRequest) -> Result<(), Rejection> {
        let resource = lock_request.resource();
        let is_database = self.databases.contains_key(resource);
        match lock_request.resource_kind() {
            ResourceKind::Locks => Ok(()),
            ResourceKind::Database if is_database => Ok(()),
            ResourceKind::Action if is_database => Err(Rejection::ResourceIsDatabase),
            ResourceKind::Action if self.actions.contains(resource) => Ok(()),
            ResourceKind::Database if self.actions.contains(resource) => {
                Err(Rejection::ResourceIsAction)
            }
            ResourceKind::Database | ResourceKind::Action => Err(Rejection::ResourceUnknown),
        }
    }

    /// Returns the state's shared copy of a resource name.
    pub(crate) fn interned_name(&self, resource: Resource) -> Resource {
        let database = self.databases.get_key_value(&resource);
        let kept = database.map(|(name, _)| name);
        let kept = kept.or_else(|| self.actions.get(&resource)).cloned();
        kept.unwrap_or(resource)
    }

    /// Returns a transaction that needs a resource, if any, or an [outside](Xid::outside) XID for a
    /// local one. This scans all open transactions, so use it sparingly.
    #[must_use]
    pub fn needs(&self, name: &Resource) -> Option<Xid> {
        let known = self.transactions.open();
        let mut open = known.filter(|t| t.open_places().any(|place| place == name));
        let mut waiting = self.locks.tickets().map(|(_, ticket)| &ticket.lock_request);
        // Requests that wait for their transaction's begin count too: once it arrives, they would
        // register with whatever the name then refers to.
        let mut parked = self.parked.iter();
        None.or_else(|| open.next().map(|t| t.xid))
            .or_else(|| waiting.find(|w| w.resource() == name).map(LockRequest::xid))
            .or_else(|| {
                let wants = |parked: &Parked| parked.commands.iter().any(|c| c.wants(name));
                parked.find(|(_, p)| wants(p)).map(|(xid, _)| *xid)
            })
    }

    /// Checks that a payload of this size fits within the total payload limit.
    pub(crate) fn check_payload_capacity(&self, payload_bytes: u64) -> Result<(), Rejection> {
        let limit = MAX_PAYLOAD_BYTES_IN_ALL;
        // A request without a payload is accepted even if the limit is already exceeded.
        if payload_bytes > 0 && self.payload_bytes + payload_bytes > limit {
            return Err(Rejection::PayloadsFull { limit });
        }
        Ok(())
    }
}

impl Command {
    /// Returns whether this command, which is waiting for its transaction's begin, refers to the
    /// resource `name`.
    fn wants(&self, name: &Resource) -> bool {
        match self {
            Self::RegisterBranch(c) => c.resource == *name,
            Self::CheckLocks(c) => c.resource == *name,
            Self::StartSaga(c) => c.steps.iter().any(|step| step.resource == *name),
            _ => false,
        }
    }
}

impl Parked {
    /// Returns the total payload size, in bytes, of these commands that are waiting for their
    /// transaction's begin.
    pub(crate) fn payload_bytes(&self) -> u64 {
        let bytes = self.commands.iter().map(|command| command.payload_bytes());
        bytes.sum()
    }
}
