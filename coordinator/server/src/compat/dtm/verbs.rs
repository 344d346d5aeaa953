//! DTM's prepare, register, submit and abort operations, all of which are idempotent.

use accede_core::{
    AddBranch, AmendKeyed, Attempt, Command, Commit, Decision, Epoch, FinishBranch, Outcome,
    ProcessId, RequestId, RollBack, Step, Xid,
    limits::{MAX_STEP_RESULT_BYTES, MAX_TEXT_BYTES},
};
use accede_dtm::{
    Error, Global, Kind, Registration, digest,
    kept::Branch,
    wire::{Workflow, workflow::Progress},
};
use prost::Message as _;
use tokio::time::timeout;

use super::{DtmService, Result, error};
use crate::{
    clock,
    limits::DTM_END_WAIT,
    telemetry::metrics::Timed,
    wire::{convert, refusal},
};

fn invalid<T>(text: &str) -> Result<T> {
    Err(Error::Invalid(text.to_owned()))
}

impl DtmService {
    pub(super) async fn prepare(&self, global: Global) -> Result {
        let global = global.with_defaults(&self.context.config.dtm);
        self.amend(&global, None).await?;
        let xid = match (global.kind, &global.question) {
            (Kind::Saga | Kind::Workflow, _) => {
                return invalid("prepare is for tcc, xa and msg; use submit or prepareWorkflow");
            }
            (Kind::Message, None) => {
                return invalid(
                    "a prepared message needs query_prepared, the URL that reports whether \
                     its sender has committed",
                );
            }
            (_, question) => self.begin(&global, question.as_ref()).await?,
        };
        self.inspect_by_xid((xid, &global.gid), |known| {
            match known.transaction.decision() {
                None => Ok(()),
                Some(_) => Err(Error::Failure(known.describe())),
            }
        })
    }

    pub(super) async fn prepare_workflow(&self, global: Global) -> Result<Workflow> {
        let global = global.with_defaults(&self.context.config.dtm);
        let (Kind::Workflow, Some(question)) = (global.kind, &global.question) else {
            return invalid(
                "prepareWorkflow needs the trans_type workflow, and a name in custom_data",
            );
        };
        self.begin(&global, Some(question)).await?;
        // Confirm leadership first: a deposed leader could return a workflow's progress
        // incompletely, and the client would run steps again.
        self.read_barrier().await?;
        self.inspect(&global.gid, |known| {
            let steps = known
                .transaction
                .branches()
                .iter()
                .filter_map(|branch| Branch::decode(branch.payload()).ok());
            let progress = |step: Branch| Progress {
                status: step.status,
                bin_data: step.payload,
                branch_id: step.id,
                op: step.op,
            };
            Ok(Workflow {
                transaction: Some(known.summary()),
                progresses: steps
                    .filter(|step| !step.status.is_empty())
                    .map(progress)
                    .collect(),
            })
        })
    }

    pub(super) async fn register(
        &self,
        Registration { gid, kind, branch }: Registration,
    ) -> Result {
        let request = RequestId {
            process: ProcessId(0),
            sequence: digest([&branch.id, &branch.op]),
        };
        let add = AddBranch {
            xid: self.xid(&gid, kind)?,
            request,
            branch: self.called(kind, &branch)?,
        };
        match self.log(Command::AddBranch(add)).await {
            // A workflow must not see a definite failure here:
            //
            // 1. A slow workflow is resumed, so that it runs twice. One run succeeds.
            // 2. The other run registers a step, and gets a failure.
            // 3. The SDK takes that for a failure of the step, and undoes all successful steps.
            Err(Error::Failure(text)) if kind == Kind::Workflow => Err(Error::Unknown(text)),
            other => other,
        }
    }

    pub(super) async fn submit(&self, global: Global) -> Result {
        let global = global.with_defaults(&self.context.config.dtm);
        let (gid, asked) = (&global.gid, clock::now());
        self.amend(&global, Some(Decision::Commit)).await?;
        let xid = match (global.kind, &global.ending) {
            (Kind::Saga, _) => self.begin(&global, None).await?,
            (Kind::Tcc | Kind::Xa, _) => {
                let xid = self.xid(gid, global.kind)?;
                self.log(Command::Commit(Commit { xid })).await?;
                self.context
                    .metrics
                    .times
                    .record(Timed::Commit, clock::now() - asked);
                xid
            }
            (Kind::Message, _) => {
                // A prepared message may be submitted with only its gid.
                if !global.steps.is_empty() {
                    self.begin(&global, None).await?;
                }
                self.resolve_check_back(&global, &global.options.delay_ms.encode_to_vec())
                    .await?
            }
            (Kind::Workflow, Some(Ok(result))) => self.resolve_check_back(&global, result).await?,
            (Kind::Workflow, Some(Err(reason))) => {
                return self.roll_back(gid, global.kind, reason).await.map(drop);
            }
            (Kind::Workflow, None) => {
                return invalid("the status in req_extra must be succeed or failed");
            }
        };
        self.report(&global, xid, Decision::Commit).await
    }

    pub(super) async fn abort(&self, global: Global) -> Result {
        if matches!(global.kind, Kind::Saga | Kind::Workflow) {
            return invalid("abort is for tcc, xa and msg; use forceStop");
        }
        self.amend(&global, Some(Decision::RollBack)).await?;
        let xid = self
            .roll_back(&global.gid, global.kind, &global.rollback_reason)
            .await?;
        self.report(&global, xid, Decision::RollBack).await
    }

    pub(super) async fn roll_back(&self, gid: &str, kind: Kind, reason: &str) -> Result<Xid> {
        let (xid, detail) = (
            self.xid(gid, kind)?,
            convert::truncate(reason.to_owned(), MAX_TEXT_BYTES),
        );
        self.log(Command::RollBack(RollBack { xid, detail }))
            .await?;
        self.inspect_by_xid((xid, gid), |known| match known.transaction.decision() {
            Some(Decision::RollBack) => Ok(xid),
            _ if kind == Kind::Workflow => Err(Error::Unknown(known.describe())),
            _ => Err(Error::Failure(known.describe())),
        })
    }

    /// Applies the options of a later request to all further calls, unless the request will be
    /// refused. SDKs send options late when they are set inside the function that the SDK runs as
    /// the transaction.
    async fn amend(&self, global: &Global, wanted: Option<Decision>) -> Result {
        let amend = self.inspect(&global.gid, |known| {
            let content = (!global.steps.is_empty()).then(|| global.content());
            let (xid, decision) = (
                known.is_same(global.kind, content)?,
                known.transaction.decision(),
            );
            let was_in_turn = known.transaction.keyed().is_some_and(|keyed| keyed.in_turn);
            let counts =
                global.kind != Kind::Workflow && (decision.is_none() || decision == wanted);
            Ok(known
                .options()
                .filter(|_| counts)
                .map(|kept| (xid, kept, was_in_turn)))
        });
        // Ignore lookup errors: either the gid is new, or the caller of this function reports the
        // problem.
        let Ok(Some((xid, kept, was_in_turn))) = amend else {
            return Ok(());
        };
        let options = kept.clone().amended_by(&global.options)?;
        let in_turn = was_in_turn && !global.concurrent;
        if (&options, in_turn) == (&kept, was_in_turn) {
            return Ok(());
        }
        let options = options.encode_to_vec()[..].into();
        self.log(Command::AmendKeyed(AmendKeyed {
            xid,
            options,
            in_turn,
        }))
        .await
    }

    fn xid(&self, gid: &str, kind: Kind) -> Result<Xid> {
        self.inspect(gid, |known| known.is_same(kind, None))
    }

    async fn resolve_check_back(&self, global: &Global, result: &[u8]) -> Result<Xid> {
        if result.len() > MAX_STEP_RESULT_BYTES {
            return Err(error(refusal::too_large(
                "the result of the workflow (in bytes)",
                result.len(),
                MAX_STEP_RESULT_BYTES,
            )));
        }
        let xid = self.xid(&global.gid, global.kind)?;
        let Some(branch) = self.inspect_by_xid((xid, &global.gid), |known| {
            Ok(known.question().and_then(Step::branch))
        })?
        else {
            return Ok(xid);
        };
        // The state machine accepts a success from any attempt, so the attempt number and the epoch
        // do not matter.
        let (attempt, epoch, outcome) = (Attempt(0), Epoch::default(), Outcome::Ran(result.into()));
        self.log(Command::FinishBranch(FinishBranch {
            xid,
            branch,
            attempt,
            epoch,
            outcome,
        }))
        .await?;
        Ok(xid)
    }

    /// Builds the result of a DTM submit or abort, which is a success unless the decision differs
    /// from `wanted`. If the request set `wait_result`, the transaction must also have ended.
    async fn report(&self, global: &Global, xid: Xid, wanted: Decision) -> Result {
        let found = (xid, &*global.gid);
        if global.wait_result {
            let calls = self.inspect_by_xid(found, |known| {
                let branches = known.transaction.branches().len().max(global.steps.len());
                let options = known.options().unwrap_or_default();
                Ok(options
                    .with_defaults(&self.context.config.dtm)
                    .request_timeout()
                    * branches as u32)
            })?;
            // The transaction continues even if this wait times out.
            let _ = timeout(
                calls + DTM_END_WAIT,
                self.context.completions.wait(&self.context.state, xid),
            )
            .await;
        }
        self.inspect_by_xid(found, |known| match known.transaction.decision() {
            Some(decision) if decision != wanted => Err(Error::Failure(known.describe())),
            _ if global.wait_result && !known.transaction.status().has_ended() => {
                Err(Error::Ongoing(known.describe()))
            }
            _ => Ok(()),
        })
    }
}
