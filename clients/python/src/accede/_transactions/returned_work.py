"""Results of a transaction's function that stand for work which has yet to run."""

import asyncio
import concurrent.futures
from types import CoroutineType
from typing import Any

_FUTURES = (asyncio.Future, concurrent.futures.Future)


def refuse_returned_work(name: str, result: Any) -> None:
    """Raises TypeError if the result is work that the transaction would miss."""
    # By type, because `isinstance` would evaluate a lazy object, such as Django's `request.user`.
    kind, subject = type(result), f"transaction {name!r} returned"
    if kind is CoroutineType:
        result.close()
        raise TypeError(f"{subject} a coroutine, which would run after it; await it inside")
    if _is_cold_observable(kind):
        raise TypeError(f"{subject} an Observable, which would run after it; run it inside")
    if issubclass(kind, _FUTURES) and not result.done():
        raise TypeError(f"{subject} a task or a future that was not done; wait for it inside")


def _is_cold_observable(kind: type) -> bool:
    """Recognizes RxPY. A subject also has `on_next`, and a subscription to it starts nothing."""
    is_observable = any(base.__name__ == "Observable" for base in kind.__mro__)
    return is_observable and hasattr(kind, "pipe") and not hasattr(kind, "on_next")
