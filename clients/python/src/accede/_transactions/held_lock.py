"""A named lock that is held, and the transactions that begin under it."""

import threading
import time
from typing import Any

from .._context.scope import innermost_lock, log
from .._coordinator.client import Coordinator, default_coordinator
from .._coordinator.member import CallError
from .._errors import BeginError, LockLostError, LockTimeoutError

# The response to a wait that times out must still arrive.
_GRACE_SECONDS = 5
# The coordinator's limit. A longer wait rejoins the queue.
_MAX_WAIT_SECONDS = 600
_LOST = ("ALREADY_DECIDED", "FORGOTTEN")


class HeldLock:
    """What `with accede.lock(…)` gives. A thread renews it every third of its term."""

    def __init__(
        self, name: str, term: float, coordinator: Coordinator, under: HeldLock | None
    ) -> None:
        self.name = name
        self.token = 0
        """The fencing token, which is greater than that of every earlier holder."""
        self._term, self._coordinator, self._under = term, coordinator, under
        self._id, self._renewed = "0", 0.0
        self._loss: str | None = None
        self._released = threading.Event()
        self._has_succeeded = False
        """Its block has ended without an error, and without losing it."""

    @property
    def is_lost(self) -> bool:
        """Whether another holder may have it. Check this between the steps of long work."""
        if self._loss is None and not self._released.is_set():
            if time.monotonic() > self._renewed + self._term:
                self._loss = "it could not be renewed within its term"
            elif self._under and self._under.is_lost:
                self._loss = f"the enclosing lock {self._under.name!r} was lost"
        return self._loss is not None

    def _take(self, wait: float, shared: bool, permits: int) -> None:
        give_up, turn = time.monotonic() + wait, min(wait, _MAX_WAIT_SECONDS)

        # Take is not idempotent. If a response is lost, the retry waits for that lock's term.
        def request() -> dict[str, object]:
            self._renewed = time.monotonic()
            return {
                "name": self.name,
                "term_ms": round(self._term * 1000),
                "wait_ms": round(min(max(0, give_up - self._renewed), turn) * 1000),
                "shared": shared,
                "permits": permits,
                "under": self._under._id if self._under else "0",
            }

        def take() -> dict[str, Any]:
            patience = turn + _GRACE_SECONDS
            while True:
                try:
                    return self._coordinator._call("Locks/Take", request, patience, patience)
                except CallError as error:
                    if error.refusal != "LOCK_WAIT_TIMED_OUT" or self._renewed + turn >= give_up:
                        raise

        try:
            held = take()
            self._id, self.token = held["lock"], int(held["token"])
            # The term began at an unknown moment of the wait.
            if time.monotonic() > self._renewed + self._term / 3:
                self._renew(self._term)
        except CallError as error:
            if error.refusal == "LOCK_WAIT_TIMED_OUT":
                text = f"lock {self.name!r} was not acquired within {wait:g} s: {error}"
                raise LockTimeoutError(text) from None
            raise BeginError(f"cannot take lock {self.name!r}: {error}") from None
        threading.Thread(target=self._keep, name="accede-lock", daemon=True).start()

    def _renew(self, patience: float) -> None:
        asked = time.monotonic()
        self._coordinator._call("Locks/Renew", {"lock": self._id}, patience, self._term / 3)
        self._renewed = asked

    def _keep(self) -> None:
        while not self._released.wait(self._renewed + self._term / 3 - time.monotonic()):
            if self.is_lost:
                return
            try:
                self._renew(max(0.001, self._renewed + self._term - time.monotonic()))
            except CallError as error:
                if not self._released.is_set():
                    self._loss = self._loss or f"its renewal failed: {error}"
                return

    def _release(self, has_failed: bool) -> None:
        """Raises LockLostError, unless the block has an error of its own."""
        was_lost = self.is_lost
        self._released.set()
        try:
            self._coordinator._call("Locks/Release", {"lock": self._id})
        except CallError as error:
            if error.refusal in _LOST:
                self._loss = self._loss or str(error)
            elif not was_lost:
                log.warning("lock %r stays held until its term ends: %s", self.name, error)
        self._has_succeeded = not has_failed and self._loss is None
        if self._loss and not has_failed:
            raise LockLostError(
                f"lock {self.name!r} was lost, so another holder may have run: {self._loss}"
            )


def enclosing_lock() -> HeldLock | None:
    """A task that outlives a successful block was detached on purpose, and is free of its lock.

    After a failure, a task is more likely left over from `gather`. It keeps the released lock, so
    its transactions are refused instead of running unprotected.
    """
    lock: HeldLock | None = innermost_lock.get()
    while lock and lock._has_succeeded:
        lock = lock._under
    return lock


def enclosing_coordinator() -> Coordinator:
    lock = enclosing_lock()
    return lock._coordinator if lock else default_coordinator()


def begin(coordinator: Coordinator, name: str, timeout: float) -> str:
    """Begins a transaction. Under a lock, it commits only while that is held."""
    lock = enclosing_lock()
    if lock is None:
        return coordinator.begin(name, timeout)
    if lock.is_lost or lock._released.is_set():
        raise BeginError(f"cannot begin transaction {name!r}: lock {lock.name!r} is no longer held")
    return coordinator._begin("Locks/Begin", name, timeout, lock=lock._id)
