"""Ways to wait."""

import asyncio
import threading
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import Future, wait
from contextlib import suppress
from datetime import timedelta
from typing import Any

_MAX_SECONDS = 24 * 60 * 60


def seconds(what: str, span: float | timedelta, least: float) -> float:
    if isinstance(span, str):
        raise TypeError(f"{what} must be a number of seconds or a timedelta, not {span!r}")
    value = span.total_seconds() if isinstance(span, timedelta) else span
    if not least <= value <= _MAX_SECONDS:
        raise ValueError(f"{what} must be between {least} and {_MAX_SECONDS} seconds, not {value}")
    return value


def running_loop() -> asyncio.AbstractEventLoop | None:
    with suppress(RuntimeError):
        return asyncio.get_running_loop()
    return None


def running_task() -> object:
    """The asyncio task, or else the id of the thread or of gevent's greenlet."""
    loop = asyncio._get_running_loop()
    return (loop and asyncio.current_task(loop)) or threading.get_ident()


def pauses(first: float, longest: float) -> Iterator[float]:
    """Yields seconds that double up to a limit, without end."""
    while True:
        yield first
        first = min(2 * first, longest)


def run_on[Result](loop: asyncio.AbstractEventLoop, work: Coroutine[Any, Any, Result]) -> Result:
    """Waits for a coroutine on another thread's event loop."""
    future = asyncio.run_coroutine_threadsafe(work, loop)
    while not wait([future], timeout=1).done and not future.cancelled():
        if not loop.is_running():
            raise RuntimeError("its event loop has stopped")
    return future.result()


def in_thread[Result](call: Callable[[], Result]) -> Future[Result]:
    """Runs a call to its end, even if the task that waits for it is canceled.

    The loop's executor would not do: its threads may all be waiting for rows that this call frees.
    """
    future: Future[Result] = Future()
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result(call())
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=run, name="accede", daemon=False).start()
    return future
