"""`run_saga`: steps that the coordinator runs, even if the caller dies."""

import asyncio
import time
from collections.abc import Coroutine, Iterable, Iterator, Sequence
from contextlib import contextmanager
from datetime import timedelta
from typing import Any

from .._context.scope import carry, current_scope, tick
from .._context.waiting import in_thread, seconds
from .._context.work import forbid_enclosing_retries
from .._coordinator.client import (
    Coordinator,
    Outcome,
    about,
    coordinator_of,
    request_id,
    rolled_back,
    verdict_of,
)
from .._coordinator.json import from_base64, to_base64
from .._coordinator.late_work import learn_decision, learn_decision_async
from .._coordinator.member import CallError
from .._errors import ActionError, OutcomeUnknownError
from .._transactions.held_lock import begin, enclosing_coordinator
from .remote_work import RemoteWork, base_url, check_name, encoded, refuse_enclosing_writes

# The response to a saga that times out must still arrive.
_GRACE_SECONDS = 5
# A repeated request waits for the same outcome, so a member that hangs can be left.
_ATTEMPT_SECONDS = 15
_UNDO_WAIT_SECONDS = 5


class Step:
    """A step of a saga: the action `action` of the service whose `Actions` have the URL `url`.

    Its `name` is the action's, plus `#label` if it has one. It starts `after` the given steps, by
    default the previous one. The saga rolls back after `attempts` failures, of which each may take
    `attempt_timeout` seconds. With `retry_forward`, the step is retried until the saga's timeout.
    """

    def __init__(
        self,
        url: str,
        action: str,
        input: object = None,
        *,
        label: str | None = None,
        after: Sequence[Step | str] | None = None,
        attempt_timeout: float | timedelta = 10,
        attempts: int = 3,
        retry_forward: bool = False,
    ) -> None:
        check_name(action)
        self.name = action if label is None else f"{action}#{label}"
        self._after = [after] if isinstance(after, (Step, str)) else after
        limit = seconds("the step's attempt_timeout", attempt_timeout, 0.001)
        self._plan: dict[str, object] = {
            "name": self.name,
            "callback": f"{base_url(url)}/{action}",
            "input": to_base64(encoded("input", action, input)),
            "attempt_timeout_ms": round(limit * 1000),
            **({"forward": {}} if retry_forward else {"backward_attempts": attempts}),
        }


def run_saga(
    name: str,
    steps: Iterable[Step],
    *,
    timeout: float | timedelta = 60,
    coordinator: Coordinator | None = None,
) -> dict[str, Any]:
    """Has the coordinator run the steps and commit, and returns their results by name.

    If a step fails, the earlier ones are canceled. Inside a transaction, the saga is part of that,
    and has its timeout. Raises BeginError, ActionError, RolledBackError or OutcomeUnknownError.
    """
    learn_decision()
    return _Saga(name, steps, timeout, coordinator).run()


def run_saga_async(
    name: str,
    steps: Iterable[Step],
    *,
    timeout: float | timedelta = 60,
    coordinator: Coordinator | None = None,
) -> Coroutine[Any, Any, dict[str, Any]]:
    """Like `run_saga`, for asyncio. Canceling it stops the saga only inside a transaction."""

    async def run_late() -> dict[str, Any]:
        await learn_decision_async()
        return await _Saga(name, steps, timeout, coordinator).run_async()

    if current_scope().is_over:
        return run_late()
    return _Saga(name, steps, timeout, coordinator).run_async()


class _Saga:
    def __init__(
        self,
        name: str,
        steps: Iterable[Step],
        timeout: float | timedelta,
        coordinator: Coordinator | None,
    ) -> None:
        self._name, self._steps = name, list(steps)
        self._timeout = seconds("the saga's timeout", timeout, 0.001)
        scope = current_scope()
        self._work = RemoteWork(f"saga {name!r}") if scope.live_xid else None
        own = coordinator_of(scope) if self._work else None
        self._coordinator = own or coordinator or enclosing_coordinator()

    def run(self) -> dict[str, Any]:
        with self._guarded():
            return self._drive()

    async def run_async(self) -> dict[str, Any]:
        with self._guarded():
            return await asyncio.wrap_future(in_thread(carry(self._drive)))

    @contextmanager
    def _guarded(self) -> Iterator[None]:
        try:
            # Here, because `_drive` may run in another thread than the caller's.
            began = self._work.scope.began if self._work else tick()
            refuse_enclosing_writes(f"saga {self._name!r}", began)
            yield
        except BaseException as error:
            if self._work:
                self._work.fail(error)
            raise
        if self._work:
            self._work.end(committed=True)

    def _drive(self) -> dict[str, Any]:
        plan, work, coordinator = self._plan(), self._work, self._coordinator
        if work is None:
            forbid_enclosing_retries(f"saga {self._name!r}")
        xid = work.xid if work else begin(coordinator, self._name, self._timeout)
        left = self._timeout
        if work and work.scope.deadline:
            left = max(0, work.scope.deadline - time.monotonic())
        request = {
            **about(xid),
            "request": request_id(),
            "steps": plan,
            "commit_when_done": work is None,
        }
        try:
            outcome = coordinator._call(
                "StartSaga", request, left + _GRACE_SECONDS, _ATTEMPT_SECONDS
            )
        except CallError as error:
            raise self._explain(xid, error) from None
        verdict = verdict_of(outcome)
        if verdict.outcome is Outcome.ROLLED_BACK:
            if not work:
                coordinator._wait_for_undo(xid, outcome, _UNDO_WAIT_SECONDS)
            raise rolled_back(xid, verdict.code, verdict.detail)
        if verdict.outcome is Outcome.ACTIVE and not work:
            coordinator.commit(xid)
        return {it["step"]: from_base64(it["result"]) for it in outcome["results"]}

    def _plan(self) -> list[dict[str, Any]]:
        earlier: dict[str, int] = {}
        plan: list[dict[str, Any]] = []
        for step in self._steps:
            if not isinstance(step, Step):
                raise TypeError(f"a saga takes `action.step(…)` or `Step(…)`, not {step!r}")
            if step.name in earlier:
                raise self._refused(f"two steps are named {step.name!r}; give one a label")
            after = list(earlier)[-1:] if step._after is None else step._after
            names = {it.name if isinstance(it, Step) else it for it in after}
            if unknown := sorted(names - earlier.keys()):
                raise self._refused(f"{step.name!r} is after {unknown[0]!r}; list that one first")
            plan.append({**step._plan, "after": sorted(earlier[it] for it in names)})
            earlier[step.name] = len(earlier)
        return plan

    def _explain(self, xid: str, error: CallError) -> Exception:
        if error.passing:
            return OutcomeUnknownError(xid, str(error))
        if self._work:
            return self._refused(str(error))
        # An earlier attempt may have started the saga, so only a rollback proves that it is over.
        verdict = self._coordinator._roll_back(xid, f"its saga was refused: {error}", undo_wait=0)
        if verdict is None or verdict.outcome is not Outcome.ROLLED_BACK:
            return OutcomeUnknownError(xid, str(error))
        if error.refusal == "ALREADY_DECIDED":
            return rolled_back(xid, verdict.code, verdict.detail)
        return self._refused(str(error))

    def _refused(self, reason: str) -> ActionError:
        return ActionError(f"saga {self._name!r} was refused: {reason}")
