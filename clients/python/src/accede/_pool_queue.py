"""The rules of a pool gate: which transaction may take a connection next."""

from __future__ import annotations

import time
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import dataclass, field

from ._context import Scope

_GROWTH_SECONDS = 0.25
_STALL_SECONDS = 2.0


class Checkout:
    """One request for a connection, until that is back in the pool."""

    def __init__(self, xid: str, scope: Scope) -> None:
        self.xid, self.scope = xid, scope
        self.passed: Future[None] = Future()
        self.passed.set_running_or_notify_cancel()


@dataclass
class _Transaction:
    scopes: set[Scope] = field(default_factory=set)
    in_use: set[Checkout] = field(default_factory=set)
    is_holder: bool = False
    """Others wait for its locks, so it may take the connections in reserve."""


class PoolQueue:
    """Does no I/O, and is not thread-safe. Call `advance` after each change.

    XIDs all have the same length, so the lowest text is the oldest transaction.
    """

    def __init__(self, size: Callable[[], int]) -> None:
        self.waiting: dict[str, list[Checkout]] = {}
        self.admitted: set[str] = set()
        self._size = size
        self._transactions: dict[str, _Transaction] = {}
        self._in_use, self._growth = 0, 1
        self._calm_since = self._stalled_since = 0.0

    def add(self, checkout: Checkout) -> None:
        if checkout.scope.is_finished:
            checkout.passed.set_result(None)
            return
        if not self.waiting:
            self._restart_clocks()
        self._transactions.setdefault(checkout.xid, _Transaction()).scopes.add(checkout.scope)
        self.waiting.setdefault(checkout.xid, []).append(checkout)

    def remove(self, checkout: Checkout) -> None:
        """Forgets a checkout, whether it waits or has passed. This can be repeated."""
        transaction = self._transactions.get(checkout.xid)
        if transaction and checkout in transaction.in_use:
            transaction.in_use.remove(checkout)
            self._in_use -= 1
        elif not checkout.passed.done():
            self._end_wait(checkout)

    def end_scope(self, scope: Scope) -> None:
        """The scope's waiters pass uncounted, because they can no longer write."""
        xid = str(scope.xid)
        if not (transaction := self._transactions.get(xid)):
            return
        for checkout in (*transaction.in_use, *self.waiting.get(xid, ())):
            if checkout.scope is scope:
                self.remove(checkout)
        transaction.scopes.discard(scope)
        if not transaction.scopes:
            del self._transactions[xid]
            self.admitted.discard(xid)

    def follow_advice(self, holders: list[str], is_contended: bool) -> None:
        for xid in holders:
            self._make_holder(xid)
        if is_contended:
            self._growth = 1
            self._restart_clocks()
            return
        now = time.monotonic()
        if now - self._calm_since >= _GROWTH_SECONDS:
            self._calm_since = now
            # The admitted transactions are busy elsewhere, as in a call to another service.
            if self._in_use <= self._base // 2 and self._is_full:
                self._growth *= 2
        self.advance()
        if self.waiting and now - self._stalled_since >= _STALL_SECONDS:
            # They may be waiting for a waiter, in a way that the coordinator cannot see.
            self._make_holder(min(self.waiting.keys() & self.admitted or self.waiting))

    def advance(self) -> None:
        for xid in sorted(self.waiting.keys() & self.admitted):
            self._serve(xid)
        while self.waiting and not self._is_full and self._in_use < self._base:
            self.admitted.add(xid := min(self.waiting))
            self._serve(xid)
        if not self.admitted and not self.waiting:
            self._growth = 1

    @property
    def _base(self) -> int:
        """The rest of the pool is in reserve, for holders and for requests without an XID."""
        size = self._size()
        return max(1, size - max(2, size // 5))

    @property
    def _is_full(self) -> bool:
        return len(self.admitted) >= self._base * self._growth

    def _serve(self, xid: str) -> None:
        transaction = self._transactions[xid]
        while xid in self.waiting:
            ceiling = max(self._base, self._size() - 1) if transaction.in_use else self._base
            if self._in_use >= ceiling and not transaction.is_holder:
                return
            transaction.in_use.add(checkout := self.waiting[xid][0])
            self._in_use += 1
            self._stalled_since = time.monotonic()
            self._end_wait(checkout)

    def _end_wait(self, checkout: Checkout) -> None:
        self.waiting[checkout.xid].remove(checkout)
        if not self.waiting[checkout.xid]:
            del self.waiting[checkout.xid]
        checkout.passed.set_result(None)

    def _make_holder(self, xid: str) -> None:
        # Its scope may have ended during the report.
        if transaction := self._transactions.get(xid):
            transaction.is_holder = True
            self.admitted.add(xid)

    def _restart_clocks(self) -> None:
        self._calm_since = self._stalled_since = time.monotonic()
