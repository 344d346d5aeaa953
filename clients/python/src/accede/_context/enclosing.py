"""The local transactions that the running task, thread or request has begun."""

import weakref
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, NamedTuple

from .scope import Scope, current_scope, tick
from .work import Work, pending


class _Begun(NamedTuple):
    began: int
    # Weak, so that a session that is dropped still returns its connection at once.
    reference: Callable[[], Any]
    check: Callable[[Any], bool]

    def is_open(self) -> bool:
        return (local := self.reference()) is not None and self.check(local)


_begun: ContextVar[tuple[_Begun, ...]] = ContextVar("accede_local_transactions", default=())


class LocalWork(Work):
    """A connection's local transaction, or a session's changes.

    A subclass calls `__init__` last, because that shows the object to the request's other threads.
    """

    def __init__(self) -> None:
        super().__init__()
        self.began_in = current_scope()
        note_local_transaction(self, type(self).is_open)
        if self.began_in.origin:
            self.began_in.origin.local_work.add(self)

    def end(self, committed: bool) -> None:
        if self.began_in.origin:
            self.began_in.origin.local_work.discard(self)
        super().end(committed)

    def is_open(self) -> bool:
        return not self.has_ended

    def is_of_test_case(self) -> bool:
        """Whether it wraps a test, and so will never commit."""
        return False

    def has_open_write(self) -> bool:
        """As far as is known. `look` first makes that exact."""
        raise NotImplementedError

    def look(self) -> None:
        pass

    async def look_async(self) -> None:
        pass


def note_local_transaction[T](local: T, is_open: Callable[[T], bool]) -> None:
    others = filter(_Begun.is_open, _begun.get())
    _begun.set((*others, _Begun(tick(), weakref.ref(local), is_open)))


def is_any_open_from_before(moment: int) -> bool:
    return any(it.began < moment and it.is_open() for it in _begun.get())


def open_local_work(scope: Scope) -> list[LocalWork]:
    """That of the scope's request, or else of this task or thread.

    A context alone would miss some of a request's, because FastAPI copies it for each thread.
    """
    inherited = (it.reference() for it in _begun.get())
    works = {it for it in inherited if isinstance(it, LocalWork)}
    if scope.origin:
        # Tasks that have outlived their request may have nothing else in common.
        works.update(it for it in list(scope.origin.local_work) if not it.began_in.is_over)
    own = (it for it in works if it.began_in.origin is scope.origin)
    return [it for it in own if it.is_open() and not it.is_of_test_case()]


def older_local_work(scope: Scope) -> list[LocalWork]:
    """What could still fail after the scope's transaction has committed, and so split its work.

    With a key, the whole can be repeated. Work in `local` or in another global transaction is
    independent on purpose.
    """
    older = [
        it
        for it in open_local_work(scope)
        if it.began < scope.began and not (it.began_in.is_explicitly_local or it.began_in.xid)
    ]
    if not older or scope.result is not None:
        return []
    # This notices commits that no hook has seen.
    pending(scope)
    return older if scope.may_have_written else []
