"""`transaction(retries=…)`: repeats a whole global transaction after a conflict."""

import functools
import inspect
import random
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, cast

from .._context.scope import log
from .._context.waiting import pauses
from .._context.work import could_block_undo, pending
from .._coordinator.client import Outcome
from .._errors import OutcomeUnknownError
from .blocks import decorate
from .retry import Retries, repeat, repeat_async

if TYPE_CHECKING:
    from .transaction import Transaction

_FIRST_PAUSE_SECONDS = 0.02
_MAX_PAUSE_SECONDS = 1.0


def rerunning[Function: Callable[..., Any]](
    function: Function, new: Callable[[], Transaction], retries: int
) -> Function:
    """Runs each call of a function in a `new` transaction, and in up to `retries` more."""
    # Refuses a generator now, and not at its first call.
    decorate(function, new, "accede.transaction")

    def plan(args: Any, kwargs: Any) -> tuple[Callable[[], Any], Retries]:
        reruns = _Reruns(new, retries)
        once = decorate(function, reruns.next_transaction, "accede.transaction")
        return functools.partial(once, *args, **kwargs), reruns

    def run(*args: Any, **kwargs: Any) -> Any:
        return repeat(*plan(args, kwargs))

    async def run_async(*args: Any, **kwargs: Any) -> Any:
        return await repeat_async(*plan(args, kwargs))

    wrapper = run_async if inspect.iscoroutinefunction(function) else run
    return cast(Function, functools.wraps(function)(wrapper))


class _Reruns(Retries):
    def __init__(self, new: Callable[[], Transaction], retries: int) -> None:
        super().__init__()
        self._new, self._left = new, retries
        self._pauses = pauses(_FIRST_PAUSE_SECONDS, _MAX_PAUSE_SECONDS)

    def next_transaction(self) -> Transaction:
        self._last = self._new()
        return self._last

    def pause_after(self, error: Exception) -> float | None:
        # A transaction that has joined another has no verdict, and neither has an unconfirmed one.
        verdict = self._last._verdict
        if not self._left or verdict is None or verdict.outcome is not Outcome.ROLLED_BACK:
            return None
        # That is the error of another transaction, which the function began in `local`.
        if any(isinstance(cause, OutcomeUnknownError) for cause in self.chain_of(error)):
            return None
        scope = self._last._scope
        # First, because this notices the end of a gRPC call whose callback has not run yet.
        open_work = pending(scope)
        if not (verdict.is_retryable or scope.is_retryable or self.is_conflict(error)):
            return None
        if open_work or could_block_undo(scope) or not self._attempt.can_repeat():
            log.warning(
                "transaction %s is not retried, because a local transaction or session is still "
                "open, or had changes from before; begin and end it inside the decorated function",
                scope.xid,
            )
            return None
        # The next attempt would find this one's rows.
        if not verdict.is_undone:
            return None
        self._left -= 1
        return random.uniform(0, next(self._pauses))
