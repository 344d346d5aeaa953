//! The task of one XID: registers its branch, holds a session for it, and ends that as ordered.

use std::{sync::Arc, time::Instant};

use accede_proxy_wire::{
    ErrorResponse,
    postgres::{codes, held::Branch},
};
use accede_rm_agent::proxied::held::{FENCE_STATEMENT, HeldBranch, Hold, Order, Vote};
use tokio::time::{sleep_until, timeout};

use super::{
    Holder,
    holding::{Holding, Stage},
    link::{self, Link},
    pool::{Permit, Session},
};
use crate::{
    clock,
    limits::{CANCEL_AGAIN, COMMIT_WAIT, END_TIMEOUT, MAX_CANCELS, TIMEOUT_GRACE},
    postgres::Shared,
    sqlstate,
};

struct Task<'a> {
    shared: &'a Shared,
    holder: &'a Holder,
    holding: &'a Holding,
    /// The permit for the session, and when the session was opened.
    lease: Option<(Permit<'a>, Instant)>,
}

pub(super) async fn run(
    shared: Arc<Shared>,
    holder: Arc<Holder>,
    holding: Arc<Holding>,
    client: u64,
) {
    let (commits_last, address) = (holder.config.commits_last, holder.peers.own());
    let register = async {
        let branches = shared.branches();
        branches.caught_up().await;
        branches.hold(holding.xid, commits_last, address).await
    };
    let (hold, refreshed) = tokio::join!(
        register,
        holder.catalogs.refresh(&holder.pool, &shared.upstream)
    );
    let mut task = Task {
        shared: &shared,
        holder: &holder,
        holding: &holding,
        lease: None,
    };
    let failed = |error| Stage::Failed {
        error,
        is_retryable: false,
    };
    let stage = match (hold, refreshed) {
        (Ok(Hold::Here(branch)), refreshed) => {
            if let Err(error) = refreshed {
                holding.advance(failed(no_session(&error)));
            }
            task.hold(branch, client).await;
            Stage::Voted
        }
        (Err(error), _) => {
            let message = sqlstate::with_proxy_advice(error.to_string());
            failed(ErrorResponse::new(codes::TRANSACTION_ROLLBACK, &message))
        }
        (Ok(Hold::Committed), _) => Stage::Committed,
        (_, Err(error)) => failed(no_session(&error)),
        (Ok(Hold::Elsewhere(peer)), Ok(())) => Stage::Elsewhere(peer),
    };
    holder.holdings.lock().remove(&holding.xid);
    holding.advance(stage);
    holding.update(|state| state.is_reported = true);
}

fn no_session(error: &ErrorResponse) -> ErrorResponse {
    let code = match error.code() {
        codes::TOO_MANY_CONNECTIONS => codes::TOO_MANY_CONNECTIONS,
        _ => codes::TRANSACTION_ROLLBACK,
    };
    ErrorResponse::new(
        code,
        &format!("the proxy cannot open a session for the global transaction: {error}"),
    )
}

impl Task<'_> {
    async fn hold(&mut self, mut branch: HeldBranch, client: u64) {
        let (holding, max_hold) = (self.holding, self.holder.config.max_hold);
        let (deadline, own_limit) = (branch.deadline(), clock::now() + max_hold);
        let holds_elsewhere = branch.holds_elsewhere();
        let serve = async {
            if let Err(error) = self
                .open(holds_elsewhere, deadline.min(own_limit), client)
                .await
            {
                holding.advance(Stage::Failed {
                    error,
                    is_retryable: false,
                });
            }
            std::future::pending::<()>().await;
        };
        let expire = async {
            sleep_until((deadline + TIMEOUT_GRACE).min(own_limit).into()).await;
            let limit = if deadline <= own_limit {
                "its timeout".to_owned()
            } else {
                format!("the proxy's --max-hold of {max_hold:?}")
            };
            holding.doom(
                &format!("the global transaction has exceeded {limit}, so it rolls back"),
                false,
            );
            std::future::pending::<()>().await;
        };
        let order = tokio::select! {
            biased;
            _ = holding.failure() => None,
            order = branch.order() => Some(order),
            _ = async { tokio::join!(serve, expire) } => None,
        };
        let result = match order {
            Some(order @ (Order::Prepare | Order::CommitOnePhase)) => self.end(branch, order).await,
            Some(Order::RollBack { is_deadlock }) => {
                let (code, why) = if is_deadlock {
                    (
                        codes::DEADLOCK_DETECTED,
                        "deadlock detected across databases; retry the global transaction",
                    )
                } else {
                    (
                        codes::TRANSACTION_ROLLBACK,
                        "the global transaction has rolled back",
                    )
                };
                let error = ErrorResponse::new(code, why);
                holding.advance(Stage::Failed {
                    error,
                    is_retryable: is_deadlock,
                });
                self.roll_back().await;
                branch.vote(Vote::Yes);
                "rolled_back"
            }
            None => {
                let (error, is_retryable) = holding.failure().await;
                let why = reason(&error);
                tracing::warn!(xid = %holding.xid, why, "rolled back a held session");
                tokio::join!(self.roll_back(), branch.doom(why, is_retryable));
                "doomed"
            }
        };
        self.shared.clients.metrics.count_held(result);
    }

    /// Gets a session, and lets the XID's connections use it.
    async fn open(
        &mut self,
        holds_elsewhere: bool,
        deadline: Instant,
        client: u64,
    ) -> Result<(), ErrorResponse> {
        let (pool, config) = (&self.holder.pool, &self.holder.config);
        let permit = timeout(config.lock_wait, pool.permit(holds_elsewhere)).await.map_err(|_| {
            let message = format!(
                "all {} held sessions of this proxy stayed in use for {:?}, so the global transaction \
                 rolls back; shorten the global transactions, or raise --max-held-sessions",
                config.max_sessions, config.lock_wait
            );
            ErrorResponse::new(codes::TOO_MANY_CONNECTIONS, &message)
        })?;
        let session = pool.take(&self.shared.upstream, client).await;
        let Session { server, opened } = session.map_err(|error| no_session(&error))?;
        *self.holding.session.lock().await = Some(Branch::new(server, deadline));
        self.lease = Some((permit, opened));
        self.holding.advance(Stage::Open);
        Ok(())
    }

    /// Prepares or commits the transaction, and votes. Returns the result for the metrics.
    async fn end(&mut self, branch: HeldBranch, order: Order) -> &'static str {
        let holding = self.holding;
        holding.update(|state| state.is_ending = true);
        let session = timeout(COMMIT_WAIT, holding.unused_session()).await;
        let unused = session.as_ref().ok().and_then(|session| session.as_ref());
        if let Some(loss) = unused.and_then(Branch::loss) {
            holding.doom(&loss.why, loss.is_conflict());
        }
        if session.is_err() {
            let why = "a local transaction that had written or locked was still open at the global commit, \
                       so the global transaction rolls back; commit it first";
            holding.doom(why, false);
        }
        let has_failed = holding.get(|state| matches!(state.stage, Stage::Failed { .. }));
        let session = session
            .ok()
            .filter(|_| !has_failed)
            .map(|mut session| session.take());
        let (vote, session) = match session {
            None => {
                let (error, is_retryable) = holding.failure().await;
                self.roll_back().await;
                (
                    Vote::No {
                        why: reason(&error),
                        is_retryable,
                    },
                    None,
                )
            }
            Some(None) => (Vote::ReadOnly, None),
            Some(Some(mut session)) => {
                let ended = timeout(END_TIMEOUT, self.run_ending(&branch, &mut session)).await;
                let vote = ended
                    .unwrap_or_else(|_| Vote::Unknown("the database has not responded".to_owned()));
                let has_ended = matches!(vote, Vote::Yes | Vote::ReadOnly);
                (vote, has_ended.then_some(session))
            }
        };
        let result = match (&vote, order) {
            (Vote::Yes, Order::Prepare) => "prepared",
            (Vote::Yes, _) => "committed",
            (Vote::ReadOnly, _) => "read_only",
            (Vote::No { why, .. } | Vote::Unknown(why), _) => {
                tracing::warn!(xid = %holding.xid, why, "a held session failed at the global commit");
                "refused"
            }
        };
        branch.vote(vote);
        if let Some(session) = session {
            self.give_back(session).await;
        }
        result
    }

    /// Ends the transaction, and sends the clean-up without waiting for that.
    async fn run_ending(&self, branch: &HeldBranch, session: &mut Branch<Link>) -> Vote {
        let (ending, success) = match session.needs_decision() {
            Some(begun) => {
                let has_fence_statement = session.server.note_prepared(FENCE_STATEMENT);
                match branch.ending(begun, has_fence_statement).await {
                    Ok(statements) => (statements.join("; "), Vote::Yes),
                    Err(error) => {
                        return Vote::No {
                            why: sqlstate::with_proxy_advice(error.to_string()),
                            is_retryable: false,
                        };
                    }
                }
            }
            None => ("COMMIT".to_owned(), Vote::ReadOnly),
        };
        let sql = format!("{}; {ending}", session.before_end(&self.holder.options));
        session.server.send_query(&sql);
        let clean_up = session.clean_up();
        session.server.send_query(&clean_up);
        let Err(error) = link::answer(&mut session.server).await else {
            return success;
        };
        if error.is_fatal() {
            return Vote::Unknown(reason(&error));
        }
        if let Some(why) = refusal_by_fence(&error) {
            return Vote::No {
                why: why.to_owned(),
                is_retryable: false,
            };
        }
        let advice = match error.code() {
            codes::FEATURE_NOT_SUPPORTED => "; start this database's proxy with --commit-last",
            codes::NOT_IN_PREREQUISITE_STATE | codes::OUT_OF_MEMORY => {
                "; raise max_prepared_transactions, or start this database's proxy with --commit-last"
            }
            _ => "",
        };
        Vote::No {
            why: format!("{error}{advice}"),
            is_retryable: error.code() == codes::SERIALIZATION_FAILURE,
        }
    }

    /// Returns a session to the pool, once it has answered the clean-up.
    async fn give_back(&mut self, Branch { mut server, .. }: Branch<Link>) {
        let cleaned = timeout(END_TIMEOUT, link::answer(&mut server)).await;
        if let (Ok(Ok(_)), Some((_permit, opened))) = (cleaned, self.lease.take()) {
            self.holder.pool.give_back(Session { server, opened });
        }
    }

    /// Rolls back a transaction whose stage is [`Stage::Failed`]. It can never commit from then on,
    /// so the waits here serve only to free its locks before the coordinator is told.
    async fn roll_back(&mut self) {
        let session = timeout(COMMIT_WAIT, self.holding.session.lock()).await;
        let Some(mut session) = session.ok().and_then(|mut session| session.take()) else {
            return;
        };
        if !session.is_in_use() {
            let sql = format!("ROLLBACK; {}", session.clean_up());
            session.server.send_query(&sql);
            let _ = timeout(COMMIT_WAIT, self.give_back(session)).await;
            return;
        }
        // A server notices a closed connection only after its statement.
        let pipe = &mut session.server.pipe;
        let key = pipe.link.cancel_key.clone().unwrap_or_default();
        let cancel = async {
            for _ in 0..MAX_CANCELS {
                if let Ok(stream) = self.shared.upstream.connect().await {
                    link::cancel(stream, &key).await;
                }
                tokio::time::sleep(CANCEL_AGAIN).await;
            }
        };
        tokio::select! {
            () = link::close(pipe) => {}
            _ = timeout(COMMIT_WAIT, cancel) => {}
        }
    }
}

/// Explains an error of the fence row, whose constraints stop a commit that comes too late.
fn refusal_by_fence(error: &ErrorResponse) -> Option<&'static str> {
    match (error.field(b't')?, error.code()) {
        ("accede_fence", codes::NOT_NULL_VIOLATION) => Some(
            "the held session missed its commit deadline and was rolled back; find out what \
             delays the commit, or raise the transaction's timeout",
        ),
        ("accede_fence", codes::UNIQUE_VIOLATION) => Some(
            "the global transaction was rolled back in this database before the held session \
             committed; retry the global transaction",
        ),
        _ => None,
    }
}

fn reason(error: &ErrorResponse) -> String {
    error.message().trim_start_matches("accede: ").to_owned()
}
