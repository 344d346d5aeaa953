//! Turns a DTM request into a transaction with its branches and its saga plan.

use accede_core::{
    BeginKeyed, CalledBranch, Command, Keyed, Mode, OnTrouble, StepPlan, Xid,
    limits::{MAX_STEP_ATTEMPTS, MAX_TIMEOUT_MS, NO_TIMEOUT_MS},
};
use accede_dtm::{Global, Kind, kept::Branch};
use prost::Message as _;

use super::{DtmService, Result, error, transaction};

impl DtmService {
    /// Begins the transaction, unless one with its gid exists. A prepared message, which has a
    /// check-back URL (`question`), stays undecided until it is submitted or the check-back
    /// succeeds.
    pub(super) async fn begin(&self, global: &Global, question: Option<&Branch>) -> Result<Xid> {
        let (gid, kind, content) = (&*global.gid, global.kind, global.content());
        if self.context.state.read().transaction_by_key(gid).is_none() {
            let branches = if kind == Kind::Message {
                self.deliveries(&global.steps)?
            } else {
                Vec::new()
            };
            let plan = self.plan(global, question)?;
            let keyed = Keyed {
                key: gid.into(),
                content,
                options: global.options.encode_to_vec()[..].into(),
                in_turn: kind == Kind::Message && !global.concurrent,
            };
            let (name, timeout_ms) = (
                transaction::name(kind, gid).into(),
                global.timeout_ms.unwrap_or(NO_TIMEOUT_MS),
            );
            let command = |process, xid| {
                let begin = BeginKeyed {
                    process,
                    xid,
                    name,
                    timeout_ms,
                    keyed,
                    branches,
                    plan,
                };
                Ok(Command::BeginKeyed(begin.into()))
            };
            let xid = self
                .worker
                .begin_by("a DTM client", true, command)
                .await
                .map_err(|refusal| error(*refusal))?;
            // A concurrent request with the same gid may have begun the transaction first.
            if self.context.state.read().transaction(xid).is_some() {
                tracing::debug!(%xid, gid, "a DTM client began a transaction");
                return Ok(xid);
            }
        }
        self.inspect(gid, |known| known.is_same(kind, Some(content)))
    }

    fn plan(&self, global: &Global, question: Option<&Branch>) -> Result<Option<Vec<StepPlan>>> {
        let step = |name: &str, branch, after: &[u16]| {
            let CalledBranch {
                resource, payload, ..
            } = self.called(global.kind, branch)?;
            Ok(StepPlan {
                name: name.into(),
                resource,
                callback: true,
                input: payload,
                after: after.to_vec(),
                // Effectively disable the state machine's attempt timeout. The call to the service
                // has its own, which starts once a connection is available.
                attempt_timeout_ms: MAX_TIMEOUT_MS,
                on_trouble: match global.options.retry_limit {
                    0 => OnTrouble::Forward,
                    limit => OnTrouble::Backward {
                        attempts: limit.saturating_add(1).min(MAX_STEP_ATTEMPTS),
                    },
                },
            })
        };
        let steps: Result<_> = match global.kind {
            Kind::Tcc | Kind::Xa => return Ok(None),
            Kind::Saga => global
                .steps
                .iter()
                .map(|one| step(&one.branch.id, &one.branch, &one.after))
                .collect(),
            Kind::Message => question
                .into_iter()
                .map(|one| step("check-back", one, &[]))
                .collect(),
            Kind::Workflow => question
                .into_iter()
                .map(|one| step("resume", one, &[]))
                .collect(),
        };
        steps.map(Some)
    }

    /// Converts a DTM branch, and refuses it if its forward or backward URL is not in the
    /// allowlist.
    pub(super) fn called(&self, kind: Kind, branch: &Branch) -> Result<CalledBranch> {
        let urls = [&branch.forward, &branch.backward];
        for url in urls.into_iter().filter(|url| !url.is_empty()) {
            self.context.dtm_target(url)?;
        }
        let mode = match kind {
            Kind::Tcc => Mode::Tcc,
            Kind::Xa => Mode::Xa,
            Kind::Saga | Kind::Message | Kind::Workflow => Mode::Saga,
        };
        Ok(CalledBranch {
            resource: transaction::resource(branch),
            mode,
            payload: branch.encode_to_vec()[..].into(),
        })
    }
}
