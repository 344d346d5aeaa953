"""`retry`: repeats a local transaction after a conflict."""

import asyncio
import inspect
import random
import sys
import time
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager
from typing import Any, overload

from .._context.deferred import refuse_deferred
from .._context.scope import attempts, current_scope, log
from .._context.waiting import pauses
from .._context.work import Attempt, pending
from .._databases.errors import is_conflict

_SECONDS_WITHOUT_DEADLINE = 10


@overload
def retry[Result](work: Callable[[], Awaitable[Result]]) -> Coroutine[Any, Any, Result]: ...
@overload
def retry[Result](work: Callable[[], Result]) -> Result: ...
def retry(work: Callable[[], Any]) -> Any:
    """Runs `work`, which begins and ends a local transaction, and again after a conflict.

    A conflict is SQLSTATE 40001 or 40P01, or MySQL's error 1213 or 1020. The last error is raised
    at the global transaction's deadline, or after 10 seconds without one. If `work` is
    asynchronous, await the result.
    The `after_commit` hooks of a failed attempt are dropped. One that has called an action, called
    another service other than to read, or committed a write to the global transaction is not
    repeated. Neither is one whose `executemany` has failed after committing some of its rows.
    """
    retries = _LocalRetries()
    result = repeat(work, retries)
    if inspect.isawaitable(result):
        return repeat_async(work, retries, result)
    return refuse_deferred(result, work, "accede.retry")


def repeat(work: Callable[[], Any], retries: Retries) -> Any:
    while True:
        try:
            with retries.attempt():
                return work()
        except Exception as error:
            if (pause := retries.pause_after(error)) is None:
                raise
            time.sleep(pause)


async def repeat_async(work: Callable[[], Any], retries: Retries, first: Any = None) -> Any:
    """`first` is the awaitable of an attempt that has begun already."""
    while True:
        try:
            with retries.attempt(resumes=first is not None):
                running, first = first or work(), None
                return await running
        except Exception as error:
            if (pause := retries.pause_after(error)) is None:
                raise
            await asyncio.sleep(pause)


class Retries:
    """The attempts of one call. A subclass decides whether there is another."""

    def __init__(self) -> None:
        self._scope = current_scope()
        # Inside an `except` block, this is the context of every error, and the cause of none.
        self._earlier_error = sys.exc_info()[1]

    @contextmanager
    def attempt(self, resumes: bool = False) -> Iterator[None]:
        if not resumes:
            self._attempt = Attempt(self._scope.xid)
        outer = attempts.get()
        own = (*outer, self._attempt)
        attempts.set(own)
        try:
            yield
        except BaseException:
            self._attempt.has_failed = True
            raise
        finally:
            # An abandoned coroutine is closed in whichever task the garbage collector interrupts.
            if attempts.get() is own:
                attempts.set(outer)

    def pause_after(self, error: Exception) -> float | None:
        """Returns the seconds until the next attempt, or None if there must be none."""
        raise NotImplementedError

    def is_conflict(self, error: BaseException) -> bool:
        return any(map(is_conflict, self.chain_of(error)))

    def chain_of(self, error: BaseException) -> Iterator[BaseException]:
        """The error and all that it wraps."""
        seen = {id(self._earlier_error)}
        causes: list[object] = [error]
        while causes:
            cause = causes.pop()
            if not isinstance(cause, BaseException) or id(cause) in seen:
                continue
            seen.add(id(cause))
            yield cause
            causes += [cause.__cause__, getattr(cause, "orig", None)]
            if not cause.__suppress_context__:
                causes.append(cause.__context__)


class _LocalRetries(Retries):
    def __init__(self) -> None:
        super().__init__()
        self._give_up = self._scope.deadline or time.monotonic() + _SECONDS_WITHOUT_DEADLINE
        self._pauses = pauses(0.005, 0.25)

    def pause_after(self, error: Exception) -> float | None:
        # Late work has become ordinary during the attempt.
        if successor := self._scope.successor:
            self._scope, self._give_up = successor, time.monotonic() + _SECONDS_WITHOUT_DEADLINE
        if self._scope.rollback_reason is not None or not self.is_conflict(error):
            return None
        # First, so that another thread's call is either seen here or refused.
        self._attempt.is_repeated = True
        if self._attempt.lenient_call and not self._attempt.unrepeatable:
            self._attempt.forbid(self._attempt.lenient_call)
        if not self._attempt.unrepeatable:
            # This notices commits that no hook has seen.
            pending(self._scope)
            if self._attempt.has_written:
                self._attempt.forbid("a write that it has committed")
        if reason := self._attempt.unrepeatable:
            if self._scope.xid:
                self._scope.roll_back_only(reason)
            else:
                log.warning("%s", reason)
            return None
        if not self._attempt.can_repeat():
            log.warning(
                "accede.retry cannot repeat a local transaction that is still open or had written "
                "before; begin and end it inside the function that retry runs"
            )
            return None
        pause = random.uniform(0, next(self._pauses))
        if time.monotonic() + pause >= self._give_up:
            return None
        self._scope.has_conflict = False
        self._scope.note_progress()
        return pause
