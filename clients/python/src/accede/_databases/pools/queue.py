"""The rules of a pool gate: which transaction may take a connection next.

clients/testing/gate-events.txt lists the rules, with the events that every package replays.
"""

import time
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import dataclass, field

from ..._context.scope import Scope

# About 250 ms. Answers are counted, because time in which nobody asked says nothing about locks.
_ANSWERS_PER_STEP = 10
_ENDS_BEFORE_LENDING_ALL = 2
_IDLE_SECONDS = 1.0
_STALL_SECONDS = 2.0


class Checkout:
    """One request for a connection, until that is back in the pool."""

    def __init__(self, xid: str, scope: Scope) -> None:
        self.xid, self.scope = xid, scope
        self.passed: Future[None] = Future()
        self.passed.set_running_or_notify_cancel()


@dataclass
class _Transaction:
    is_called: bool
    """It came as a request from another service."""
    scopes: set[Scope] = field(default_factory=set)
    in_use: set[Checkout] = field(default_factory=set)
    is_holder: bool = False
    """Others wait for its locks, so it may take the connections in reserve."""


@dataclass
class _Calm:
    """What has happened since the gate was last idle, or heard of a lock wait."""

    answers: int = 0
    ends: int = 0
    """How many admitted transactions have ended."""
    growth: int = 1
    """How many transactions are admitted for each usable connection."""


class PoolQueue:
    """Does no I/O, and is not thread-safe. Call `advance` after each change.

    XIDs all have the same length, so the lowest text is the oldest transaction.
    """

    def __init__(
        self, size: Callable[[], int], clock: Callable[[], float] = time.monotonic
    ) -> None:
        self.waiting: dict[str, list[Checkout]] = {}
        self.admitted: set[str] = set()
        self._size, self._clock = size, clock
        self._transactions: dict[str, _Transaction] = {}
        self._in_use = self._admitted_calls = 0
        self._calm = _Calm()
        self._needs_spare = False
        self._busy_at = self._stalled_since = 0.0

    def add(self, checkout: Checkout) -> None:
        if checkout.scope.is_finished or checkout.scope.is_over:
            checkout.passed.set_result(None)
            return
        self._note_activity()
        if not self.waiting:
            self._stalled_since = self._clock()
        new = _Transaction(is_called=bool(checkout.scope.request))
        transaction = self._transactions.setdefault(checkout.xid, new)
        transaction.scopes.add(checkout.scope)
        self.waiting.setdefault(checkout.xid, []).append(checkout)
        # A transaction that keeps its connection may be waiting for this checkout.
        has_own = len(self.admitted) > self._admitted_calls
        if transaction.in_use or (transaction.is_called and has_own):
            self._needs_spare = True

    def remove(self, checkout: Checkout) -> None:
        """Forgets a checkout, whether it waits or has passed. This can be repeated."""
        self._note_activity()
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
        self._note_activity()
        for checkout in (*transaction.in_use, *self.waiting.get(xid, ())):
            if checkout.scope is scope:
                self.remove(checkout)
        transaction.scopes.discard(scope)
        if transaction.scopes:
            return
        del self._transactions[xid]
        if xid in self.admitted:
            self.admitted.remove(xid)
            self._admitted_calls -= transaction.is_called
            self._calm.ends += 1

    def follow_advice(self, holders: list[str], is_contended: bool) -> None:
        for xid in holders:
            self._make_holder(xid)
        if is_contended:
            self._calm = _Calm()
            self._stalled_since = self._clock()
            return
        self._calm.answers += 1
        self.advance()
        is_step = self._calm.answers % _ANSWERS_PER_STEP == 0
        # The admitted transactions are busy elsewhere, as in a call to another service.
        if is_step and self.waiting and self._is_full and self._in_use < self._usable:
            self._calm.growth *= 2
            self.advance()
        if self.waiting and self._clock() - self._stalled_since >= _STALL_SECONDS:
            # They may be waiting for a waiter, in a way that the coordinator cannot see.
            self._make_holder(min(self.waiting.keys() & self.admitted or self.waiting))

    def advance(self) -> None:
        for xid in sorted(self.waiting.keys() & self.admitted):
            self._serve(xid)
        while self.waiting and not self._is_full and self._in_use < self._usable:
            self._serve(min(self.waiting))
        if not self._admitted_calls:
            calls = [xid for xid in self.waiting if self._transactions[xid].is_called]
            if calls:
                self._serve(min(calls))

    @property
    def _base(self) -> int:
        """The rest of the pool is in reserve, for holders and for requests without an XID."""
        size = self._size()
        return max(1, size - max(2, size // 5))

    @property
    def _usable(self) -> int:
        """How many connections the transactions' first checkouts may occupy."""
        steps = self._calm.answers // _ANSWERS_PER_STEP
        # The first lock waits of a rush may not have been reported yet, but a rush ends slowly.
        if steps >= 2 and self._calm.ends >= _ENDS_BEFORE_LENDING_ALL and not self._needs_spare:
            return self._size()
        return self._size() - 1 if steps else self._base

    @property
    def _is_full(self) -> bool:
        return len(self.admitted) >= self._usable * self._calm.growth

    def _may_pass(self, xid: str) -> bool:
        transaction, is_admitted = self._transactions[xid], xid in self.admitted
        if transaction.is_holder:
            return True
        # Unless one call can always get in, two services that call each other while they keep
        # their connections would advance only when their gates stall.
        is_only_call = transaction.is_called and self._admitted_calls == is_admitted
        if transaction.in_use or is_only_call:
            return self._in_use < max(self._size() - 1, min(self._size(), self._usable + 1))
        return self._in_use < self._usable and (is_admitted or not self._is_full)

    def _serve(self, xid: str) -> None:
        while xid in self.waiting and self._may_pass(xid):
            self._admit(xid)
            self._transactions[xid].in_use.add(checkout := self.waiting[xid][0])
            self._in_use += 1
            self._stalled_since = self._clock()
            self._end_wait(checkout)

    def _admit(self, xid: str) -> None:
        if xid not in self.admitted:
            self.admitted.add(xid)
            self._admitted_calls += self._transactions[xid].is_called

    def _end_wait(self, checkout: Checkout) -> None:
        self.waiting[checkout.xid].remove(checkout)
        if not self.waiting[checkout.xid]:
            del self.waiting[checkout.xid]
        checkout.passed.set_result(None)

    def _make_holder(self, xid: str) -> None:
        # Its scope may have ended during the report.
        if transaction := self._transactions.get(xid):
            transaction.is_holder = True
            self._admit(xid)

    def _note_activity(self) -> None:
        """Precedes a change. A rush that comes after a pause must find the whole reserve."""
        if self.waiting or max(self._in_use, len(self.admitted)) > self._base:
            self._busy_at = self._clock()
        elif self._clock() - self._busy_at >= _IDLE_SECONDS:
            self._calm = _Calm()
