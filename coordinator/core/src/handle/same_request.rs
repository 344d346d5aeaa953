//! Distinguishes a retried registration or lock check from a different request with the same id.

use core::hash::Hasher as _;

use crate::{
    command::{CheckLocks, Command, RegisterBranch},
    hash::FoldHasher,
    lock_mode::LockMode,
    mode::Mode,
    row_lock::LockRequest,
};

/// Returns whether `command` is a retry of `known`. A retry may have a different wait limit; the
/// original limit applies.
pub(super) fn repeats(known: &Command, command: &Command) -> bool {
    match (known, command) {
        (Command::RegisterBranch(known), Command::RegisterBranch(c)) => {
            let wait_limit_ms = c.wait_limit_ms;
            let known = known.clone();
            *c == RegisterBranch {
                wait_limit_ms,
                ..known
            }
        }
        (Command::CheckLocks(known), Command::CheckLocks(c)) => {
            let wait_limit_ms = c.wait_limit_ms;
            let known = known.clone();
            *c == CheckLocks {
                wait_limit_ms,
                ..known
            }
        }
        (known, command) => known == command,
    }
}

/// Returns a digest of a request's content. It omits the wait limit, which may differ in a retry.
pub(super) fn digest(lock_request: &LockRequest) -> u64 {
    let mut hash = FoldHasher::default();
    hash.write_u64(match lock_request {
        LockRequest::Register(..) => 1,
        LockRequest::Check(_) => 2,
    });
    hash.write(lock_request.resource().as_bytes());
    for (key, mode) in lock_request.locks() {
        hash.write(key);
        digest_mode(&mut hash, mode);
    }
    if let LockRequest::Register(register, _) = lock_request {
        digest_end(&mut hash, register);
    }
    hash.finish()
}

/// Hashes a registration's mode and payload. For AT, nothing is hashed, so that digests from before
/// the other modes existed stay valid.
fn digest_end(hash: &mut FoldHasher, register: &RegisterBranch) {
    hash.write_u64(match register.mode {
        Mode::At => return,
        Mode::Xa => 1,
        Mode::Tcc => 2,
        Mode::Saga => 3,
        Mode::ThreePhase => 4,
        Mode::Message => 5,
        Mode::Lock => 6,
    });
    hash.write(&register.payload);
    if register.can_keep_open {
        hash.write_u64(1);
    }
}

/// Hashes a lock mode. Nothing is hashed for the default mode, which is exclusive.
fn digest_mode(hash: &mut FoldHasher, mode: &LockMode) {
    match mode {
        LockMode::Exclusive => {}
        LockMode::Shared => hash.write_u64(1),
        LockMode::Escrow(deltas) => {
            hash.write_u64(2);
            for change in deltas.iter() {
                hash.write(change.column.as_bytes());
                for number in [change.delta, change.value, change.lower, change.upper] {
                    hash.write_u64(number as u64);
                }
            }
        }
    }
}
