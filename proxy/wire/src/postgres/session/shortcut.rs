//! Commits an ordinary write in the round trip of its statement, or of the client's COMMIT. A read
//! under an XID in autocommit mode commits in the same way.
//!
//! The proxy sends `SET CONSTRAINTS ALL IMMEDIATE; SAVEPOINT; check; COMMIT` without waiting for any
//! response. The first error skips the rest:
//!
//! | what fails | what follows |
//! |---|---|
//! | a message of the client | the same as without the shortcut |
//! | the check | a rollback to the savepoint, and the usual commit |
//! | anything else | the commit has failed |

use accede_proto::Xid;

use super::{Session, Status, commit::Trigger};
use crate::{
    Doubt, ErrorResponse, Request, Rules, Scope, Search, Statement,
    postgres::{
        codes,
        message::Header,
        queue::{Effect, Owner},
    },
};

const OWNER: Owner = Owner::Shortcut { is_check: false };

/// A shortcut whose responses are outstanding. The client's next message waits for its end.
#[derive(Debug)]
pub(super) struct Shortcut {
    trigger: Trigger,
    progress: Progress,
    /// The transaction has an XID, and its texts only read.
    is_for_reads: bool,
}

#[derive(Debug)]
enum Progress {
    Sent,
    Refused,
    Failed(ErrorResponse),
}

impl<R: Rules> Session<R> {
    /// Sends the shortcut behind the client's Query, which is about to be forwarded, if possible.
    pub(super) fn start_shortcut_after_query(&mut self, header: Header) {
        const WORD: &[u8] = b"deallocate";
        let text = header
            .body(&self.io.from_client, header.length)
            .unwrap_or_default();
        // The text could remove the prepared statements of the shortcut.
        let may_deallocate = || {
            text.windows(WORD.len())
                .any(|part| part.eq_ignore_ascii_case(WORD))
        };
        let is_candidate = self.scope() == Scope::Local || self.xid_of_reads().is_some();
        if self.transaction.is_wrapped && is_candidate && !may_deallocate() {
            self.start_shortcut(Trigger::Autocommit);
        }
    }

    /// Sends the shortcut and a Sync, if the transaction can take it. Returns whether it did.
    pub(super) fn start_shortcut(&mut self, trigger: Trigger) -> bool {
        if self.transaction.status == Status::Failed || self.is_skipping {
            return false;
        }
        let xid_of_reads = self.xid_of_reads();
        let check = match xid_of_reads {
            Some(xid) => self.rules.shortcut_for_reads(xid),
            None => self.check_for_ordinary_write(trigger),
        };
        let Some(check) = check else {
            return false;
        };
        if xid_of_reads.is_none() {
            // Deferred triggers may write further tables.
            self.send_command("SET CONSTRAINTS ALL IMMEDIATE", &OWNER, Effect::None);
        }
        self.send_command("SAVEPOINT accede", &OWNER, Effect::None);
        self.send_statement(&check, &Owner::Shortcut { is_check: true }, Effect::None);
        self.end_with("COMMIT", trigger, xid_of_reads.is_some());
        true
    }

    /// The XID of a transaction that the proxy has opened for nothing but reads.
    fn xid_of_reads(&self) -> Option<Xid> {
        let transaction = &self.transaction;
        let xid = transaction.target?.xid();
        xid.filter(|_| transaction.is_wrapped && !transaction.is_more_than_reads)
    }

    fn check_for_ordinary_write(&self, trigger: Trigger) -> Option<Request> {
        let transaction = &self.transaction;
        let is_due = match trigger {
            Trigger::Autocommit => transaction.is_wrapped && transaction.label.is_some(),
            // Without a change, the usual commit takes one round trip too.
            _ => {
                transaction.has_changes
                    && transaction.joined == Scope::Local
                    && !transaction.is_wrapped
            }
        };
        if !is_due || transaction.target != Some(Scope::Local) {
            return None;
        }
        let label = transaction.label.unwrap_or_default();
        self.rules
            .shortcut(label, &self.unconfirmed_searches()?, self.snapshot())
    }

    fn end_with(&mut self, command: &str, trigger: Trigger, is_for_reads: bool) {
        self.send_command(command, &OWNER, Effect::None);
        self.send_sync(&OWNER);
        self.shortcut = Some(Shortcut {
            trigger,
            progress: Progress::Sent,
            is_for_reads,
        });
    }

    /// The statements that have missed a row, or still may. Returns `None` if the commit must wait for
    /// a response, such as that of a BEGIN or a COPY.
    fn unconfirmed_searches(&self) -> Option<Vec<&Search>> {
        let mut searches = Vec::new();
        for doubt in &self.transaction.doubts {
            match doubt {
                Doubt::Missed(search, _) => searches.push(search),
                // The capture has noted the row's table.
                Doubt::Skipped => {}
                Doubt::Duplicate(_) => return None,
            }
        }
        for sent in &self.unanswered {
            match &sent.effect {
                Effect::Ran(Statement::Search(search)) => searches.push(search),
                Effect::Ran(Statement::Write | Statement::Read)
                | Effect::None
                | Effect::Name
                | Effect::Joined(_) => {}
                Effect::Ran(_) => return None,
            }
        }
        searches.dedup_by(|next, last| next.is_like(last));
        Some(searches)
    }

    /// Notes the error of one of the shortcut's messages. Returns it if it ends the connection.
    pub(super) fn fail_shortcut(
        &mut self,
        error: ErrorResponse,
        is_check: bool,
    ) -> Result<(), ErrorResponse> {
        match &mut self.shortcut {
            _ if error.is_fatal() => return Err(error),
            // The server skips nothing after a failed Query, whose error the client already has.
            _ if error.code() == codes::FAILED_TRANSACTION
                && self.transaction.status == Status::Failed => {}
            // The check may also fail for lack of a function or a privilege.
            Some(shortcut) if is_check && error.code() != codes::QUERY_CANCELED => {
                shortcut.progress = Progress::Refused;
            }
            Some(shortcut) => shortcut.progress = Progress::Failed(error),
            None => {}
        }
        Ok(())
    }

    /// Goes on after the response to the shortcut's Sync.
    pub(super) fn end_shortcut(&mut self) {
        let Some(Shortcut {
            trigger,
            progress,
            is_for_reads,
        }) = self.shortcut.take()
        else {
            return;
        };
        if matches!(progress, Progress::Sent)
            && !is_for_reads
            && self.transaction.status == Status::Idle
        {
            self.drop_searches();
        }
        match (progress, self.transaction.status) {
            (Progress::Refused, _) => {
                self.rules
                    .note_refused_shortcut(self.transaction.label.unwrap_or_default());
                self.end_with("ROLLBACK TO accede", trigger, false);
            }
            (Progress::Failed(error), _) => {
                self.transaction.is_wrapped = false;
                self.open_commit(trigger, Some(error));
            }
            (Progress::Sent, status) if trigger == Trigger::Autocommit => {
                if is_for_reads && status == Status::Idle {
                    self.rules.note_committed_reads();
                }
                self.ready_for_client();
            }
            (Progress::Sent, Status::Idle) => self.reply_committed(trigger),
            (Progress::Sent, Status::Open) => self.open_commit(trigger, None),
            // A message before the client's COMMIT has failed, so that is skipped like the next ones.
            (Progress::Sent, Status::Failed) => self.is_skipping = true,
        }
    }
}
