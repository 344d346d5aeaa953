"""`lock`: the decorator and context manager."""

import asyncio
import functools
import threading
from collections.abc import Callable
from datetime import timedelta
from typing import Any

from .._context.scope import current_scope, innermost_lock
from .._context.waiting import in_thread, seconds
from .._coordinator.client import Coordinator
from .._coordinator.late_work import ask_for_decision, ask_for_decision_async
from .._errors import UsageError
from .blocks import decorate
from .held_lock import HeldLock, enclosing_coordinator, enclosing_lock


def lock(
    name: str,
    *,
    wait: float | timedelta = 10,
    term: float | timedelta = 30,
    shared: bool = False,
    permits: int = 0,
    coordinator: Coordinator | None = None,
) -> Lock:
    """A named lock, for `with`, `async with`, or as a decorator of either kind of function.

    It waits up to `wait` seconds for the lock, which lasts for `term` seconds if this process dies.
    `shared` admits other shared holders, and `permits` that many holders. A transaction that
    begins inside commits only while the lock is held.

    Raises LockTimeoutError or BeginError before the code runs, and LockLostError after it.
    """
    if not isinstance(name, str):
        raise TypeError('a lock needs a name, as in accede.lock("month-end")')
    wait, term = seconds("the lock's wait", wait, 0), seconds("the lock's term", term, 0.001)
    return Lock(name, wait, term, shared, permits, coordinator)


class Lock:
    """Created by `lock`. Entering it gives a HeldLock."""

    def __init__(
        self,
        name: str,
        wait: float,
        term: float,
        shared: bool,
        permits: int,
        coordinator: Coordinator | None,
    ) -> None:
        self._name, self._term, self._coordinator = name, term, coordinator
        self._how = wait, shared, permits
        self._new = functools.partial(Lock, name, wait, term, shared, permits, coordinator)
        self._unused = threading.Lock()

    def __call__[Function: Callable[..., Any]](self, function: Function) -> Function:
        return decorate(function, self._new, "accede.lock")

    def __enter__(self) -> HeldLock:
        ask_for_decision()
        self._prepare()._take(*self._how)
        return self._enter()

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        self._leave()._release(has_failed=error is not None)

    async def __aenter__(self) -> HeldLock:
        await ask_for_decision_async()
        held = self._prepare()
        taken = in_thread(lambda: held._take(*self._how))

        def give_back() -> None:
            if not taken.exception():
                held._release(has_failed=True)

        try:
            await asyncio.wrap_future(taken)
        except asyncio.CancelledError, GeneratorExit:
            in_thread(give_back)
            raise
        return self._enter()

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        held = self._leave()
        released = in_thread(lambda: held._release(has_failed=error is not None))
        # A coroutine that is being closed must not wait.
        if not isinstance(error, GeneratorExit):
            await asyncio.wrap_future(released)

    def _prepare(self) -> HeldLock:
        if xid := current_scope().live_xid:
            raise UsageError(
                f"lock {self._name!r} would be released before transaction {xid} is decided; take "
                "the lock first, and begin the transaction inside it"
            )
        if not self._unused.acquire(blocking=False):
            raise RuntimeError(
                f"lock {self._name!r} was entered twice; call accede.lock in each `with` statement"
            )
        coordinator = self._coordinator or enclosing_coordinator()
        self._held = HeldLock(self._name, self._term, coordinator, enclosing_lock())
        return self._held

    def _enter(self) -> HeldLock:
        innermost_lock.set(self._held)
        return self._held

    def _leave(self) -> HeldLock:
        # A generator may be closed or collected in another task, whose lock must stay as it is.
        if innermost_lock.get() is self._held:
            innermost_lock.set(self._held._under)
        return self._held
