"""The pool gate, which keeps the waiters for a lock from taking the connections of its holder."""

import asyncio
import os
import socket
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import wait
from contextlib import contextmanager

from ..._context.logs import warn_once
from ..._context.scope import Scope, current_scope
from ..._context.waiting import running_loop
from ..._context.worker_threads import uncounted_thread
from ..._coordinator.client import coordinator_of, default_coordinator
from ..._coordinator.late_work import wait_for_decision, wait_for_decision_async, without_waiting
from ..._errors import PoolTimeoutError
from .queue import Checkout, PoolQueue

_MIN_SIZE = 3
_SECONDS_WITHOUT_DEADLINE = 60
_SECONDS_BETWEEN_REPORTS = 0.025
_SECONDS_PER_REPORT = 1.0
_MAX_REPORTED = 10_000


class PoolGate:
    """Stands before one pool. Threads and event loops can share it.

    The pool's hook calls `enter`, and then gets a connection inside `taking`. It gives the result
    of `enter` to `leave` when the connection is back. None is a checkout that is not counted.

    Late work waits in `enter`. If its scope ends only during the checkout, the hook must return
    the connection and start again, or such waiters could occupy the whole pool.
    """

    def __init__(self, kind: str, size: Callable[[], int]) -> None:
        self._kind, self._size = kind, size
        self._queue = PoolQueue(size)
        self._lock = threading.RLock()
        self._changes: deque[Callable[[], None]] = deque()
        self._is_reporting = False

    def enter(self) -> Checkout | None:
        wait_for_decision()
        # A wait on an event loop would stop the transactions that it waits for.
        checkout = None if running_loop() else self._add()
        if checkout and not checkout.passed.done():
            with self.taking(checkout), uncounted_thread():
                wait([checkout.passed], self._start_waiting(checkout))
                self._check_passed(checkout)
        return checkout

    async def enter_async(self) -> Checkout | None:
        await wait_for_decision_async()
        checkout = self._add()
        if checkout and not checkout.passed.done():
            passed = asyncio.wrap_future(checkout.passed)
            with self.taking(checkout):
                await asyncio.wait([passed], timeout=self._start_waiting(checkout))
                self._check_passed(checkout)
        return checkout

    def leave(self, checkout: Checkout | None) -> None:
        if checkout:
            self._change(lambda: self._queue.remove(checkout))

    @contextmanager
    def taking(self, checkout: Checkout | None) -> Iterator[None]:
        try:
            with without_waiting():
                yield
        except BaseException:
            self.leave(checkout)
            raise

    def end_scope(self, scope: Scope) -> None:
        self._change(lambda: self._queue.end_scope(scope))

    @property
    def _name(self) -> str:
        return f"{self._kind} of process {os.getpid()} on {socket.gethostname()}"

    def _add(self) -> Checkout | None:
        scope = current_scope()
        if scope.xid is None or self._size() < _MIN_SIZE or _is_off():
            return None
        # First, so that a scope that is ending either sees this gate or is seen to be finished.
        scope.pool_gates.add(self)
        checkout = Checkout(scope.xid, scope)
        self._change(lambda: self._queue.add(checkout))
        return checkout

    def _change(self, change: Callable[[], None]) -> None:
        with self._lock:
            self._changes.append(change)
            # The garbage collector may return a connection in the middle of this thread's change.
            if len(self._changes) > 1:
                return
            try:
                while self._changes:
                    self._changes[0]()
                    self._queue.advance()
                    self._changes.popleft()
            finally:
                self._changes.clear()

    def _start_waiting(self, checkout: Checkout) -> float:
        """Returns how many seconds the checkout may wait."""
        with self._lock:
            starts, self._is_reporting = not self._is_reporting, True
        if starts:
            try:
                threading.Thread(target=self._watch, name="accede-pool-gate", daemon=True).start()
            except RuntimeError:
                self._is_reporting = False
                raise
        deadline = checkout.scope.deadline
        return _SECONDS_WITHOUT_DEADLINE if deadline is None else deadline - time.monotonic()

    def _check_passed(self, checkout: Checkout) -> None:
        if not checkout.passed.done():
            raise PoolTimeoutError(
                f"transaction {checkout.xid} timed out waiting for one of the {self._size()} "
                f"connections of {self._name}; run `accede tx why {checkout.xid}`, and shorten "
                "the transactions ahead of it or enlarge the pool"
            )

    def _watch(self) -> None:
        while True:
            time.sleep(_SECONDS_BETWEEN_REPORTS)
            with self._lock:
                waiting = [it for same in self._queue.waiting.copy().values() for it in same[:1]]
                admitted = self._queue.admitted.copy()
                if not waiting:
                    self._is_reporting = False
                    return
            self._report(waiting, admitted)

    def _report(self, waiting: list[Checkout], admitted: set[str]) -> None:
        report = {
            "pool": self._name,
            "size": self._size(),
            "waiting": _oldest(it.xid for it in waiting),
            "admitted": _oldest(admitted),
        }
        try:
            coordinator = coordinator_of(waiting[0].scope) or default_coordinator()
            advice = coordinator._call_once("Pools/Report", report, _SECONDS_PER_REPORT)
            holders = [f"{int(it):016x}" for it in advice.get("holders", ())]
            is_contended = advice["contended"]
        except Exception as error:
            holders, is_contended = [], False
            warn_once(
                "pool report",
                f"transactions wait for {self._name}, which cannot ask ACCEDE_COORDINATOR which "
                f"must go first, so they may be slow: {error}",
            )
        self._change(lambda: self._queue.follow_advice(holders, is_contended))


def _is_off() -> bool:
    value = os.environ.get("ACCEDE_POOL_GATE") or "on"
    if value not in ("on", "off"):
        warn_once(
            "pool gate", f"ACCEDE_POOL_GATE is {value!r}, so the gate stays on; use on or off"
        )
    return value == "off"


def _oldest(xids: Iterable[str]) -> list[str]:
    return [str(int(xid, 16)) for xid in sorted(xids)[:_MAX_REPORTED]]
