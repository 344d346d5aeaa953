//! Registers a branch atomically with all its row locks.

use alloc::sync::Arc;

use super::size;
use crate::{
    command::RegisterBranch,
    handle::Context,
    limits::MAX_PAYLOAD_BYTES,
    mode::Mode,
    reply::{Rejection, Reply},
    row_lock::LockRequest,
};

impl Context<'_> {
    pub(crate) fn register_branch(
        &mut self,
        command: RegisterBranch,
        application: Option<Arc<str>>,
    ) -> Reply {
        if let Err(rejection) = check(&command, application.as_deref()) {
            return Reply::Refused(rejection);
        }
        self.request_locks(LockRequest::Register(command, application))
    }
}

fn check(command: &RegisterBranch, application: Option<&str>) -> Result<(), Rejection> {
    size::name("an application's name", application.unwrap_or_default())?;
    size::name("a resource's name", &command.resource)?;
    let locks = command.locks.iter();
    let limits = application.map_or(size::AGENT_LOCK_LIMITS, |_| size::SEATA_LOCK_LIMITS);
    size::locks(locks.map(|lock| (&lock.key, &lock.mode)), limits)?;
    let payload = command.payload.len();
    size::check("a branch's payload", payload, MAX_PAYLOAD_BYTES)?;
    if !command.mode.is_registered() {
        return Err(Rejection::Malformed(
            "a message or lock branch cannot be registered; publish the message or acquire \
             the lock instead",
        ));
    }
    if !command.locks.is_empty() && !command.mode.takes_row_locks() {
        return Err(Rejection::Malformed(
            "only AT and XA branches can take row locks",
        ));
    }
    // A Seata client's branch may always have a payload: the Seata listener stores the client's
    // address there.
    if !command.payload.is_empty() && !command.mode.takes_payload() && application.is_none() {
        return Err(Rejection::Malformed("AT branches cannot have a payload"));
    }
    if command.can_keep_open && command.mode != Mode::Xa {
        return Err(Rejection::Malformed("only XA branches can be kept open"));
    }
    Ok(())
}
