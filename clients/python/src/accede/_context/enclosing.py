"""The local transactions that the running task or thread has begun."""

import weakref
from collections.abc import Callable
from contextvars import ContextVar

from .scope import tick

_begun: ContextVar[tuple[tuple[int, Callable[[], bool]], ...]] = ContextVar(
    "accede_local_transactions", default=()
)


def note_local_transaction[T](local: T, is_open: Callable[[T], bool]) -> None:
    # Weak, so that a session that is dropped still returns its connection at once.
    reference = weakref.ref(local)

    def is_still_open() -> bool:
        return (alive := reference()) is not None and is_open(alive)

    others = [(began, check) for began, check in _begun.get() if check()]
    _begun.set((*others, (tick(), is_still_open)))


def is_any_open_from_before(moment: int) -> bool:
    return any(began < moment and is_open() for began, is_open in _begun.get())
