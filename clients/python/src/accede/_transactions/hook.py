"""One function that waits for a transaction's outcome, and how it is run."""

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import copy_context
from typing import Any

from .._context.deferred import is_generator_function
from .._context.scope import log
from .._context.waiting import in_thread, run_on, running_loop
from .._context.work import Attempt
from .._coordinator.client import Outcome
from .blocks import Local

thread_cleanups: set[Callable[[], object]] = set()
"""Frameworks add what must be released after their code has run in one of the package's threads."""

# An event loop keeps only weak references to its tasks.
_tasks: set[asyncio.Task[None]] = set()


def clean_up_thread() -> None:
    for cleanup in list(thread_cleanups):
        try:
            with Local():
                cleanup()
        except Exception:
            log.exception("cannot release a thread's resources with %r", cleanup)


async def off_loop[Result](function: Callable[[], Result]) -> Result:
    """Runs the application's synchronous code in a thread, with the caller's context."""

    def run() -> Result:
        try:
            return function()
        finally:
            clean_up_thread()

    context = copy_context()
    return await asyncio.wrap_future(in_thread(lambda: context.run(run)))


class Hook:
    """Runs under `local`, on the event loop where it was registered, or on none. Never raises."""

    def __init__(
        self,
        function: Callable[[], object],
        outcome: Outcome,
        xid: str | None,
        during: Iterable[Attempt],
    ) -> None:
        if not callable(function):
            raise TypeError(f"a hook must be a function, not {type(function).__name__}")
        if is_generator_function(function):
            raise TypeError(f"the hook {function!r} is a generator, so a call would not run it")
        self.outcome = outcome
        # A transaction that began inside an attempt may commit even if the attempt fails.
        self._attempts = [attempt for attempt in during if attempt.xid == xid]
        self._function, self._xid, self._loop = function, xid, running_loop()

    def is_due(self, outcome: Outcome | None) -> bool:
        return outcome is self.outcome and not any(it.has_failed for it in self._attempts)

    def log_drop(self) -> None:
        log.warning(
            "dropped the hook %r, because its local transaction or savepoint did not commit",
            self._function,
        )

    def run(self) -> None:
        here = running_loop()
        with self._guarded():
            if self._loop is not here and self._loop and self._loop.is_running():
                run_on(self._loop, self.run_async())
            elif inspect.isawaitable(result := self._function()):
                if here is None:
                    asyncio.run(self._finish(result))
                else:
                    # The caller cannot await, and would block the loop by waiting.
                    _tasks.add(task := here.create_task(self._finish(result)))
                    task.add_done_callback(self._forget)

    def run_in_own_thread(self) -> None:
        self.run()
        clean_up_thread()

    async def run_async(self) -> None:
        if self._loop is not running_loop():
            await asyncio.wrap_future(in_thread(self.run_in_own_thread))
            return
        with self._guarded():
            if inspect.isawaitable(result := self._function()):
                await result

    async def _finish(self, result: Awaitable[Any]) -> None:
        with self._guarded():
            await result

    def _forget(self, task: asyncio.Task[None]) -> None:
        _tasks.discard(task)
        if task.cancelled():
            log.error("the hook %r of transaction %s was canceled", self._function, self._xid)

    @contextmanager
    def _guarded(self) -> Iterator[None]:
        try:
            with Local():
                yield
        except Exception:
            log.exception("the hook %r of transaction %s failed", self._function, self._xid)
