"""Ways to wait."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from typing import TypeVar

_Result = TypeVar("_Result")


def pauses(first: float, longest: float) -> Iterator[float]:
    """Yields seconds that double up to a limit, without end."""
    while True:
        yield first
        first = min(2 * first, longest)


def in_thread(call: Callable[[], _Result]) -> Future[_Result]:
    """Runs a call to its end, even if the task that waits for it is canceled.

    The loop's executor would not do: its threads may all be waiting for rows that this call frees.
    """
    future: Future[_Result] = Future()
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result(call())
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=run, name="accede", daemon=False).start()
    return future
