"""Asks for the outcomes that hooks and late work wait for, and runs those hooks."""

import atexit
import heapq
import math
import os
import threading
import time
from collections import deque
from collections.abc import Iterator, Sequence
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Protocol

from .._context.scope import log
from .._context.waiting import pauses
from .client import Coordinator, Outcome, Verdict, default_coordinator
from .member import CallError

_SECONDS_AFTER_DEADLINE = 10 * 60
_SECONDS_WITHOUT_DEADLINE = 24 * 60 * 60
_SECONDS_PER_CALL = 3.0
_SECONDS_OF_SILENCE = 10
# The undo may need a lock that the waiting task holds on another connection.
_SECONDS_FOR_UNDO = 10
_SECONDS_BETWEEN_WARNINGS = 60
_SECONDS_AT_EXIT = 2
_MAX_RUNNERS = 8


class WaitingHook(Protocol):
    """What the poller needs of a `Hook`."""

    def is_due(self, outcome: Outcome) -> bool: ...

    def run_in_own_thread(self) -> None: ...


@dataclass
class _Waiting:
    xid: str
    coordinator: Coordinator | None
    give_up: float
    hooks: list[WaitingHook] = field(default_factory=list)
    outcome: Outcome = Outcome.ACTIVE
    pauses: Iterator[float] = field(default_factory=lambda: pauses(0.01, 1))
    decision: Future[str | None] | None = None
    """Set while late work waits. Its result is for `Scope.settle`."""
    silent_since: float = 0.0
    undo_deadline: float = math.inf


class Poller:
    """One thread polls, and a few others run hooks. They exist only while there is work."""

    def __init__(self) -> None:
        self.count = 0
        """The hooks that have been added, and neither run nor dropped."""
        self._changed = threading.Condition()
        self._waiting: dict[str, _Waiting] = {}
        self._schedule: list[tuple[float, str]] = []
        self._decided: deque[_Waiting] = deque()
        self._is_polling = False
        self._runners = 0
        self._warned = -math.inf

    def add(
        self,
        xid: str,
        deadline: float | None,
        coordinator: Coordinator | None,
        hooks: Sequence[WaitingHook],
    ) -> None:
        with self._changed:
            self._entry(xid, deadline, coordinator).hooks += hooks
            self.count += len(hooks)

    def watch(
        self, xid: str, deadline: float | None, coordinator: Coordinator | None
    ) -> Future[str | None]:
        """Completes once the rows show the decision, or that cannot be learned."""
        with self._changed:
            waiting = self._entry(xid, deadline, coordinator)
            if waiting.decision is None:
                waiting.decision, waiting.silent_since = Future(), time.monotonic()
                # A waiter that is canceled must not cancel it for the others.
                waiting.decision.set_running_or_notify_cancel()
            return waiting.decision

    def drain(self) -> None:
        with self._changed:
            if not self._changed.wait_for(lambda: not self.count, _SECONDS_AT_EXIT):
                log.error("the process is exiting, so %d commit hooks are lost", self.count)

    def _entry(self, xid: str, deadline: float | None, coordinator: Coordinator | None) -> _Waiting:
        if xid not in self._waiting:
            give_up = time.monotonic() + _SECONDS_WITHOUT_DEADLINE
            if deadline is not None:
                give_up = deadline + _SECONDS_AFTER_DEADLINE
            self._waiting[xid] = _Waiting(xid, coordinator, give_up)
            self._ask_later(self._waiting[xid])
        if not self._is_polling:
            threading.Thread(target=self._poll, name="accede-poller", daemon=True).start()
            self._is_polling = True
        self._changed.notify_all()
        return self._waiting[xid]

    def _ask_later(self, waiting: _Waiting) -> None:
        heapq.heappush(self._schedule, (time.monotonic() + next(waiting.pauses), waiting.xid))

    def _poll(self) -> None:
        while waiting := self._next_due():
            hopeless = self._ask(waiting)
            with self._changed:
                if hopeless:
                    self._release(waiting, f"its outcome is unknown: {hopeless}")
                hooks_wait = waiting.hooks and waiting.outcome is Outcome.ACTIVE
                if waiting.decision or (hooks_wait and not hopeless):
                    self._ask_later(waiting)
                    continue
                del self._waiting[waiting.xid]
                if hooks_wait:
                    log.error("dropped the hooks of transaction %s: %s", waiting.xid, hopeless)
                    self._count_off(waiting)
                elif waiting.hooks:
                    self._start_running(waiting)

    def _next_due(self) -> _Waiting | None:
        with self._changed:
            while self._schedule:
                left = self._schedule[0][0] - time.monotonic()
                if left <= 0:
                    return self._waiting[heapq.heappop(self._schedule)[1]]
                self._changed.wait(left)
            self._is_polling = False
            return None

    def _ask(self, waiting: _Waiting) -> str | None:
        """Updates the outcome. Returns a reason if asking again is pointless."""
        hopeless = "its outcome is still unknown"
        try:
            coordinator = waiting.coordinator or default_coordinator()
            verdict = coordinator._poll(waiting.xid, _SECONDS_PER_CALL)
            self._release_answered(waiting, verdict)
            if verdict.is_hidden:
                hopeless = "it has committed, but its rows are still not visible"
            else:
                waiting.outcome = verdict.outcome
        except Exception as error:
            if isinstance(error, CallError) and error.is_unknown_xid:
                return str(error)
            self._release_unanswered(waiting, error)
            if waiting.hooks and time.monotonic() - self._warned > _SECONDS_BETWEEN_WARNINGS:
                self._warned = time.monotonic()
                log.warning(
                    "the hooks of transaction %s need its outcome from ACCEDE_COORDINATOR: %s",
                    waiting.xid,
                    error,
                )
        return hopeless if time.monotonic() > waiting.give_up else None

    def _release(self, waiting: _Waiting, refusal: str | None) -> None:
        with self._changed:
            if decision := waiting.decision:
                waiting.decision = None
                decision.set_result(refusal)

    def _release_answered(self, waiting: _Waiting, verdict: Verdict) -> None:
        now = waiting.silent_since = time.monotonic()
        if verdict.outcome is Outcome.ROLLED_BACK:
            waiting.undo_deadline = min(waiting.undo_deadline, now + _SECONDS_FOR_UNDO)
        if verdict.is_final or now > waiting.undo_deadline:
            self._release(waiting, verdict.refusal)

    def _release_unanswered(self, asked: _Waiting, error: Exception) -> None:
        refusal = f"its outcome is unknown: {error}"
        if isinstance(error, CallError) and not error.passing:
            self._release(asked, refusal)
        # Not only the one that was asked for, because each question may take seconds to fail.
        with self._changed:
            for waiting in self._waiting.values():
                is_overdue = time.monotonic() - waiting.silent_since > _SECONDS_OF_SILENCE
                if is_overdue and waiting.coordinator is asked.coordinator:
                    self._release(waiting, refusal)

    def _start_running(self, decided: _Waiting) -> None:
        self._decided.append(decided)
        if self._runners == _MAX_RUNNERS:
            return
        self._runners += 1
        try:
            threading.Thread(target=self._run, name="accede-hooks", daemon=True).start()
        except RuntimeError:
            # The process may have reached its limit of threads.
            self._run()

    def _run(self) -> None:
        while decided := self._next_decided():
            for hook in decided.hooks:
                if hook.is_due(decided.outcome):
                    # A hook that calls sys.exit must not end the others.
                    with suppress(BaseException):
                        hook.run_in_own_thread()
            self._count_off(decided)

    def _next_decided(self) -> _Waiting | None:
        with self._changed:
            if self._decided:
                return self._decided.popleft()
            self._runners -= 1
            return None

    def _count_off(self, waiting: _Waiting) -> None:
        with self._changed:
            self.count -= len(waiting.hooks)
            self._changed.notify_all()


poller = Poller()


def _forget_parent() -> None:
    """A forked process has none of the threads, and must not run its parent's hooks again."""
    global poller
    poller = Poller()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forget_parent)
atexit.register(lambda: poller.drain())
