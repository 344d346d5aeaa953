"""The transaction of the running task or thread."""

from __future__ import annotations

import functools
from collections.abc import Callable, Hashable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, TypeVar, cast

from ._xid import parse_xid

Function = TypeVar("Function", bound=Callable[..., Any])
_Item = TypeVar("_Item")


@dataclass(eq=False)
class Scope:
    """A stretch of code that runs in one transaction, or in none."""

    xid: str | None = None
    deadline: float | None = None
    """When the coordinator rolls the transaction back, on the clock of `time.monotonic`."""
    writers: dict[Hashable, Callable[[], bool]] = field(default_factory=dict)
    """Local transactions that wrote in this scope, each with a test of whether it is still open."""


_OUTSIDE = Scope()
_current: ContextVar[Scope] = ContextVar("accede", default=_OUTSIDE)
current_scope = _current.get


def current_xid() -> str | None:
    """Returns the XID of the running task or thread, or None outside a transaction."""
    return _current.get().xid


@contextmanager
def entered(scope: Scope) -> Iterator[None]:
    outer = _current.get()
    _current.set(scope)
    try:
        yield
    finally:
        # A generator may be closed or collected in another task, whose scope must stay as it is.
        if _current.get() is scope:
            _current.set(outer)


def use_xid(xid: str | None) -> AbstractContextManager[None]:
    """Runs a `with` block in the transaction `xid` without ending it, or in none for None."""
    return entered(Scope(None if xid is None else parse_xid(xid)))


def carry(function: Function) -> Function:
    """Binds a synchronous function to the caller's transaction, to run it in another thread."""
    scope = _current.get()

    @functools.wraps(function)
    def carried(*args: Any, **kwargs: Any) -> Any:
        with Resumable(scope):
            return function(*args, **kwargs)

    return cast(Function, carried)


class Resumable:
    """A scope for work that a server runs in steps, such as a streaming body.

    Between the steps the thread is free for other requests. A scope that one step enters, as with
    `with transaction(…): yield`, is back in force in the next.
    """

    def __init__(self, scope: Scope) -> None:
        self._scope = scope

    def __enter__(self) -> None:
        self._outer = _current.get()
        _current.set(self._scope)

    def __exit__(self, kind: object, error: object, traceback: object) -> None:
        # An abandoned coroutine is closed in whichever task the garbage collector interrupts.
        if kind is not GeneratorExit:
            self._scope = _current.get()
            _current.set(self._outer)

    def iterate(self, items: Iterable[_Item]) -> Iterator[_Item]:
        with self:
            iterator = iter(items)
        while True:
            with self:
                try:
                    item = next(iterator)
                except StopIteration:
                    return
            yield item
