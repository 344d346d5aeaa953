"""One function that waits for a transaction's outcome, and how it is run."""

from __future__ import annotations

import asyncio
import concurrent.futures
import inspect
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from ._blocks import Local
from ._context import log
from ._coordinator import Outcome
from ._waiting import in_thread
from ._work import Attempt

thread_cleanups: set[Callable[[], object]] = set()
"""Frameworks add what must be released after a hook has run in one of the package's threads."""

# An event loop keeps only weak references to its tasks.
_tasks: set[asyncio.Task[None]] = set()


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
        self._outcome = outcome
        # A transaction that began inside an attempt may commit even if the attempt fails.
        self._attempts = [attempt for attempt in during if attempt.xid == xid]
        self._function, self._xid, self._loop = function, xid, _running_loop()

    def is_due(self, outcome: Outcome | None) -> bool:
        return outcome is self._outcome and not any(it.has_failed for it in self._attempts)

    def run(self) -> None:
        here = _running_loop()
        with self._guarded():
            if self._loop is not here and self._loop and self._loop.is_running():
                self._run_on(self._loop)
            elif inspect.isawaitable(result := self._function()):
                if here is None:
                    asyncio.run(self._finish(result))
                else:
                    # The caller cannot await, and would block the loop by waiting.
                    _tasks.add(task := here.create_task(self._finish(result)))
                    task.add_done_callback(self._forget)

    def run_in_own_thread(self) -> None:
        self.run()
        for cleanup in list(thread_cleanups):
            with self._guarded():
                cleanup()

    async def run_async(self) -> None:
        if self._loop is not _running_loop():
            await asyncio.wrap_future(in_thread(self.run_in_own_thread))
            return
        with self._guarded():
            if inspect.isawaitable(result := self._function()):
                await result

    def _run_on(self, loop: asyncio.AbstractEventLoop) -> None:
        future = asyncio.run_coroutine_threadsafe(self.run_async(), loop)
        while not concurrent.futures.wait([future], timeout=1).done and not future.cancelled():
            if not loop.is_running():
                raise RuntimeError("its event loop has stopped")
        future.result()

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


def _running_loop() -> asyncio.AbstractEventLoop | None:
    with suppress(RuntimeError):
        return asyncio.get_running_loop()
    return None
