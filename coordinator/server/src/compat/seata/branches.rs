//! Seata's phase one: branch registration, row lock queries and branch reports.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use accede_core::{
    AmendBranch, Branch, BranchDone, BranchId, CheckLocks, Command, LockKey, Mode, Payload,
    RegisterBranch, RegisterOwned, Reply, RequestId, RollBack, State, Xid,
    limits::{
        MAX_LOCK_KEY_BYTES, MAX_NAME_BYTES, MAX_PAYLOAD_BYTES, MAX_SEATA_LOCK_BYTES,
        MAX_SEATA_LOCKS,
    },
};
use accede_proto::v1::refusal::Code;
use accede_seata::{
    self as seata, BranchStatus, BranchType, Client, Failure, FailureCode, Stored, names,
};

use super::{Peer, is_plain, machines::is_machine, resources::Owner, xid};
use crate::{
    api::names::done,
    limits::{BATCH_BYTES, SEATA_LOCK_WAIT},
    pipeline::reply_to::ReplyTo,
    wire::{
        convert::{Checked, at_most},
        refusal,
    },
};

/// The marker for an XA branch whose client reported that phase one failed. XA branches have no
/// data of their own, so their payload stores such markers.
pub(super) const XA_FAILED: &str = "failed";
/// The payload marker for an XA branch that was rolled back locally, and without which the
/// transaction can commit.
pub(super) const XA_DROPPED: &str = "dropped";
pub(super) const XA_READ_ONLY: &str = "read only";

impl Peer {
    pub(super) async fn register(&self, branch: seata::Branch) -> Result<u64, Failure> {
        self.join(&branch).await.map_err(|refusal| {
            Failure(
                self.conflict(refusal.code()).unwrap_or(FailureCode::Other),
                refusal.message,
            )
        })
    }

    async fn join(&self, wire: &seata::Branch) -> Checked<u64> {
        let (mode, data) = match wire.kind {
            BranchType::At => (Mode::At, ""),
            BranchType::Xa => (Mode::Xa, ""),
            BranchType::Tcc => (Mode::Tcc, &*wire.data),
            BranchType::Saga | BranchType::StateMachine => (Mode::Saga, &*wire.data),
        };
        let is_go = self.client() == Client::Go;
        let stored = Stored {
            is_plain: is_plain(&wire.xid),
            resource: if is_go { &wire.resource } else { "" },
            data,
        };
        let xid = xid(&wire.xid)?;
        let Owner {
            resource,
            application,
        } = self.owner_of(&wire.resource).await?;
        let register = RegisterBranch {
            xid,
            request: self.next_request(),
            agent: self.session.agent,
            resource: Arc::clone(&resource),
            mode,
            locks: self
                .lock_keys(&wire.rows)?
                .into_iter()
                .map(Into::into)
                .collect(),
            payload: payload(stored)?,
            wait_limit_ms: SEATA_LOCK_WAIT.as_millis() as u32,
            holds_local_locks: true,
            can_keep_open: false,
        };
        let command = Command::RegisterOwned(Box::new(RegisterOwned {
            register,
            application,
        }));
        let take = |reply| match reply {
            Reply::Registered { branch, .. } => Ok(branch),
            other => Err(other),
        };
        let branch = self
            .context
            .execute_with(command, (Some(xid), Some(&resource)), take)
            .await?;
        // Seata clients report only failures, so record now that the branch has finished phase one.
        // If a crash loses this command, the transaction rolls back.
        let done = Command::BranchDone(BranchDone { xid, branch });
        self.context
            .queue
            .submit([self.context.job(done, ReplyTo::Nobody)]);
        Ok(names::branch_id(xid.get(), branch.0))
    }

    pub(super) async fn are_free(&self, wire: &seata::Branch) -> Checked<bool> {
        let (request, resource) = (self.next_request(), self.serve(&wire.resource).await?);
        let asker = (!wire.xid.is_empty()).then(|| xid(&wire.xid)).transpose()?;
        let command = Command::CheckLocks(CheckLocks {
            xid: asker.unwrap_or(Xid::outside(request)),
            request,
            resource: Arc::clone(&resource),
            locks: self.lock_keys(&wire.rows)?,
            shared: false,
            wait_limit_ms: SEATA_LOCK_WAIT.as_millis() as u32,
            holds_local_locks: true,
        });
        let take = |reply| {
            if reply == Reply::LocksFree {
                Ok(true)
            } else {
                Err(reply)
            }
        };
        let checked = self
            .context
            .execute_with(command, (asker, Some(&resource)), take)
            .await;
        checked.or_else(|refusal| self.conflict(refusal.code()).map(|_| false).ok_or(refusal))
    }

    pub(super) async fn report(
        &self,
        text: &str,
        id: u64,
        status: BranchStatus,
        data: &str,
    ) -> Checked<()> {
        let xid = xid(text)?;
        let found = find(&self.context.state.read(), xid, id)
            .map(|branch| (branch.id(), branch.mode(), branch.payload().to_vec()));
        // Accept and ignore a report about a state of a Seata state machine saga. Such states are
        // not branches here, and the report does not name a branch type, so check the transaction's
        // kind.
        if found.is_none()
            && self
                .context
                .state
                .read()
                .transaction(xid)
                .is_some_and(is_machine)
        {
            return Ok(());
        }
        let (branch, mode, former) = found
            .ok_or_else(|| refusal::invalid(format!("transaction {xid} has no branch {id}")))?;
        let is_dropped = (mode, status) == (Mode::Xa, BranchStatus::PhaseOneFailed)
            && self.may_drop(xid, branch);
        // Treat every status except success and read-only as a failure, because newer clients have
        // additional failure statuses.
        let has_failed =
            !is_dropped && !matches!(status, BranchStatus::PhaseOneOk | BranchStatus::ReadOnly);
        let data = match (mode, status) {
            // Ignore an AT branch's failure report, because its local commit may still have
            // happened. The commit or rollback order will find out.
            (Mode::At, BranchStatus::PhaseOneFailed | BranchStatus::PhaseOneTimedOut) => {
                return Ok(());
            }
            (Mode::Xa, _) if is_dropped => XA_DROPPED,
            (Mode::Xa, _) if has_failed => XA_FAILED,
            (Mode::Xa, BranchStatus::ReadOnly) => XA_READ_ONLY,
            (Mode::At | Mode::Xa, _) => "",
            _ => data,
        };
        let amend = async {
            if data.is_empty() {
                return Ok(());
            }
            let command = Command::AmendBranch(AmendBranch {
                xid,
                branch,
                payload: payload(Stored {
                    data,
                    ..Stored::read(&former)
                })?,
            });
            self.context
                .execute_with(command, (Some(xid), None), done)
                .await
        };
        let amended = amend.await;
        // Roll back the transaction now, because the client library may swallow the error and the
        // application would then commit the other branches.
        if has_failed || amended.is_err() {
            let why = amended
                .as_ref()
                .err()
                .map_or("the client says so", |refusal| &refusal.message);
            let detail = format!("branch {} has failed: {why}", branch.0);
            self.decide(Command::RollBack(RollBack { xid, detail }))
                .await?;
        }
        amended
    }

    /// Whether a transaction can go on without an XA branch that was rolled back locally, as in Seata.
    /// The application knows of the failure, except with `seata-go`, which may swallow it.
    fn may_drop(&self, xid: Xid, branch: BranchId) -> bool {
        let may = !self.context.config.seata_xa_strict && self.client() != Client::Go;
        if may && self.client().may_hide_failed_prepare() {
            tracing::warn!(
                %xid,
                branch = branch.0,
                client = self.name(),
                "an XA branch was rolled back locally or could not be prepared, and its transaction \
                 can commit without it; remove seata_xa_strict = false to roll back instead"
            );
        }
        may
    }

    /// Converts Seata's rows to lock keys. Names are truncated and tables are lowercased, which at
    /// worst makes different rows wait for each other.
    fn lock_keys(&self, rows: &str) -> Checked<Vec<LockKey>> {
        let count = names::lock_keys(rows).count();
        at_most("the number of rows", count, MAX_SEATA_LOCKS)?;
        // Compute how many bytes of lock keys fit in one log segment, or in one row of a store. The
        // log entry also holds a few bytes of overhead for each key, and other commands.
        let config = &self.context.config;
        let most = match config.store {
            Some(_) => accede_log::rows::limits::ENTRY_BYTES,
            None => config.segment_bytes as usize,
        };
        let room = most - 2 * BATCH_BYTES - 4 * count;
        let (mut keys, mut bytes) = (Vec::<LockKey>::with_capacity(count), 0);
        for (table, key) in names::lock_keys(rows) {
            let table = table[..table.floor_char_boundary(MAX_NAME_BYTES)].to_lowercase();
            let key = format!("{table}:{key}");
            let key = &key[..key.floor_char_boundary(MAX_LOCK_KEY_BYTES)];
            bytes += key.len();
            if bytes <= MAX_SEATA_LOCK_BYTES {
                keys.push(key.as_bytes().into());
            }
        }
        let what = if room < MAX_SEATA_LOCK_BYTES && config.store.is_none() {
            "the total size of the rows' keys (in bytes, limited by segment_bytes)"
        } else {
            "the total size of the rows' keys (in bytes)"
        };
        at_most(what, bytes, MAX_SEATA_LOCK_BYTES.min(room))?;
        keys.sort_unstable();
        keys.dedup();
        Ok(keys)
    }

    fn conflict(&self, code: Code) -> Option<FailureCode> {
        match code {
            Code::LockWaitTimedOut => Some(FailureCode::LockConflict),
            Code::HolderRollingBack | Code::HolderBlocked | Code::Deadlock => {
                Some(self.client().fail_fast())
            }
            _ => None,
        }
    }

    fn next_request(&self) -> RequestId {
        RequestId {
            process: self.session.agent,
            sequence: self.requests.fetch_add(1, Relaxed) + 1,
        }
    }
}

/// Finds a branch by its Seata id, provided that a Seata client registered it.
pub(super) fn find(state: &State, xid: Xid, id: u64) -> Option<&Branch> {
    let number = names::branch_number(xid.get(), id)?;
    state
        .transaction(xid)?
        .branch(BranchId(number))
        .filter(|branch| branch.resource().starts_with(names::PREFIX))
}

fn payload(stored: Stored<'_>) -> Checked<Payload> {
    let bytes = stored.to_bytes();
    at_most(
        "the action's context (in bytes)",
        bytes.len(),
        MAX_PAYLOAD_BYTES,
    )?;
    Ok(bytes[..].into())
}
