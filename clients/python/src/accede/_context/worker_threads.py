"""Keeps the waiters at a pool gate from using up AnyIO's worker threads.

FastAPI takes a thread for each dependency and handler, so an admitted request needs further ones.
"""

import importlib
import sys
from asyncio import AbstractEventLoop
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Any

from .waiting import running_loop

_limiter: ContextVar[tuple[AbstractEventLoop, Any]] = ContextVar("accede_thread_limiter")


def note_thread_limiter() -> None:
    """Call this in a request's task. Its threads inherit the context."""
    if "anyio" in sys.modules and (loop := running_loop()):
        to_thread = importlib.import_module("anyio.to_thread")
        _limiter.set((loop, to_thread.current_default_thread_limiter()))


@contextmanager
def uncounted_thread() -> Iterator[None]:
    _change_limit(1)
    try:
        yield
    finally:
        _change_limit(-1)


def _change_limit(difference: int) -> None:
    if not (noted := _limiter.get(None)):
        return
    loop, limiter = noted

    def change() -> None:
        # The application may have set the limit in between.
        limiter.total_tokens = max(1, limiter.total_tokens + difference)

    # The loop may have closed.
    with suppress(RuntimeError):
        loop.call_soon_threadsafe(change)
