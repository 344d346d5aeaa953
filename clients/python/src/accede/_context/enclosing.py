"""The local transactions that the running task or thread has begun."""

from __future__ import annotations

import weakref
from collections.abc import Callable
from contextvars import ContextVar
from typing import TypeVar

from .scope import tick

_Local = TypeVar("_Local")

_begun: ContextVar[tuple[tuple[int, Callable[[], bool]], ...]] = ContextVar(
    "accede_local_transactions", default=()
)


def note_local_transaction(local: _Local, is_open: Callable[[_Local], bool]) -> None:
    # Weak, so that a session that is dropped still returns its connection at once.
    reference = weakref.ref(local)

    def is_still_open() -> bool:
        return (alive := reference()) is not None and is_open(alive)

    others = [(began, check) for began, check in _begun.get() if check()]
    _begun.set((*others, (tick(), is_still_open)))


def is_any_open_from_before(moment: int) -> bool:
    return any(began < moment and is_open() for began, is_open in _begun.get())
