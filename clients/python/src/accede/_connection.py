"""What the drivers' hooks share: a connection's `accede.xid`, and its local transaction."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from enum import Enum, IntEnum, auto
from typing import Any
from weakref import WeakKeyDictionary

from . import _bypass
from ._context import Scope, attempts, current_scope
from ._enclosing import note_local_transaction
from ._waiting import in_thread
from ._work import Work

# Its number of rows is a `Found`. Neither half proves a write on its own: FOR UPDATE also assigns
# a transaction id, and preparing a write also takes the lock. In a held session, the first id is
# that of the whole global transaction, and the local one is a savepoint with an id of its own.
PROBE = (
    "SELECT generate_series(0, bool_or(mode = 'RowExclusiveLock')::int) FROM pg_catalog.pg_locks "
    "WHERE pg_current_xact_id_if_assigned() IS NOT NULL AND pid = pg_backend_pid() "
    "HAVING count(*) FILTER (WHERE locktype = 'transactionid') "
    "> CASE current_setting('accede.held', true) WHEN 'on' THEN 1 ELSE 0 END"
)

# These need no XID, and some drivers refuse a SET in the failed transaction that they end.
ENDING = re.compile(r"\s*(COMMIT|ROLLBACK)(\s+TO\s+(SAVEPOINT\s+)?\w+)?\s*;?\s*", re.IGNORECASE)

_RUNNING = "a statement was still running at the end; wait for the thread or task that sent it"
_FAILED = "a local transaction had failed and was still open at the end; roll it back, or raise"
_BROKEN = "a connection broke while its local transaction was still open"
_OPEN = (
    "a local transaction that wrote was still open at the end; commit the session, or leave "
    "atomic(), inside accede.transaction or the request"
)


class Found(IntEnum):
    NOTHING = 0
    ROW_LOCKS = 1
    WRITES = 2


class State(Enum):
    """What the driver knows without asking. A closed connection is idle."""

    IDLE = auto()
    BUSY = auto()
    OPEN = auto()
    FAILED = auto()


LIBPQ_STATES = {0: State.IDLE, 1: State.BUSY, 2: State.OPEN, 3: State.FAILED, 4: State.IDLE}


@dataclass
class Query:
    """A statement of the package's own. The driver's hook sends it, and fills in `rows`."""

    text: str
    rows: int = 0


class Link:
    """The package's view of one physical connection. Each driver has a subclass.

    Around a statement, the driver's hook sends the queries of `start`, then the statement, and then
    calls `stop`. Around a COMMIT or ROLLBACK, it calls `start_ending` instead of `start`.
    """

    def __init__(self) -> None:
        self.told: str | None = None
        """The value that the proxy holds, if known. A connection may have been used before."""
        self.local: LocalTransaction | None = None
        self.commits = 0
        """Grows as the statements of a batch commit, if the driver commits them one by one."""
        self._may_bypass_proxy = True

    def state(self) -> State:
        raise NotImplementedError

    def is_lost(self) -> bool:
        """Whether the driver has noticed a broken connection without telling the application."""
        return False

    def probe(self) -> int:
        """Sends PROBE between two statements, and returns its number of rows."""
        raise NotImplementedError

    async def probe_async(self) -> int:
        return await asyncio.wrap_future(in_thread(self.probe))

    def setting(self, scope: Scope) -> str:
        return scope.setting

    def allow_plain_writes(self) -> None:
        """Lets the local transaction write without an XID, where no statement can ask for that."""

    def tell(self, setting: str) -> Iterator[Query]:
        if setting != self.told:
            # If the hook is interrupted, the statement may or may not have arrived.
            self.told = None
            yield Query(f"SET accede.xid = '{setting}'")
            self.told = setting

    def start(self, statement: object) -> Iterator[Query]:
        scope, state, local = current_scope(), self.state(), self.local
        if local is None or (state is State.IDLE and not local.is_running):
            self._end(committed=False)
            local = self.local = LocalTransaction(self, commits=state is State.IDLE)
            note_local_transaction(local, lambda it: it._state() is not State.IDLE)
        local.is_running = True
        local.statements += 1
        # Before the setting is read: a scope that is finishing either sees this or refuses it.
        local.join(scope)
        setting = self.setting(scope)
        # A failed transaction accepts only a rollback, which moves it to no other XID.
        local.joining = None if state is State.FAILED else setting
        if local.joined is None:
            local.joined = setting
        if state is State.OPEN:
            yield from local.look_before_attempts()
        if state is not State.IDLE and setting != self.told:
            yield from local.look_before_leaving(can_ask=state is State.OPEN)
        local.found = None
        yield from self.tell(setting)
        if self._may_bypass_proxy and setting == scope.xid and _bypass.is_write(statement):
            yield Query(_bypass.check(setting))
            self._may_bypass_proxy = False

    def start_ending(self, commits: bool) -> None:
        if local := self.local:
            local.is_running, local.found = True, None
            local.commits = commits and self.state() is not State.FAILED

    def stop(self, succeeded: bool) -> None:
        if not (local := self.local):
            return
        state, local.has_just_failed = self.state(), not succeeded
        if not succeeded:
            local.note_failure()
        elif local.joining is not None:
            local.joined = local.joining
        if state is State.IDLE:
            self._end(committed=succeeded and local.commits)
        elif state is not State.BUSY:
            local.commits = False
        local.is_running, local.joining = False, None

    @contextmanager
    def stopping(self) -> Iterator[None]:
        try:
            yield
        except BaseException:
            self.stop(succeeded=False)
            raise
        self.stop(succeeded=True)

    def _end(self, committed: bool) -> None:
        local, self.local = self.local, None
        if local:
            local.end(committed)


class LocalTransaction(Work):
    """A connection's transaction, or one statement in autocommit mode."""

    def __init__(self, link: Link, commits: bool) -> None:
        super().__init__()
        self._link = link
        self.commits = commits
        """If the running statement succeeds and leaves the connection idle, it has committed."""
        self.has_just_failed = False
        """Not every driver knows a failed transaction from an open one."""
        self.statements = 0
        self.joined: str | None = None
        """The setting of the last statement that succeeded."""
        self._left_with_writes: set[str | None] = set()
        """Earlier values of `joined` under which this may have written."""
        self.joining: str | None = None
        self.found: Found | None = None
        """The database's answer since the last statement."""

    def problem(self, scope: Scope) -> str | None:
        state = self._state()
        if state is State.FAILED:
            return _FAILED
        if state is State.BUSY and scope.xid in (self.joined, self.joining):
            return _RUNNING
        may_have_written = scope.xid in self._left_with_writes or (
            self.joined == scope.xid and self.found in (None, Found.WRITES)
        )
        if not may_have_written or self.has_ended:
            return None
        if state is State.IDLE:
            return _BROKEN if self._link.is_lost() else None
        return _OPEN

    def note_loss(self) -> None:
        """The driver is replacing the session, which would hide that this is still pending."""
        for scope in list(self._scopes):
            if self.problem(scope):
                scope.rollback_reason = scope.rollback_reason or _BROKEN

    def may_hold_locks(self) -> bool:
        return self._state() is not State.IDLE and self.found is not Found.NOTHING

    def may_have_open_write(self) -> bool:
        """Under any setting. It blocks while it asks, and takes no answer for a yes."""
        if self._state() is State.IDLE:
            return False
        if self.found is None and self._state() is State.OPEN:
            with suppress(Exception):
                self._note(self.statements, self._link.probe())
        return self.found in (None, Found.WRITES)

    def must_ask(self, scope: Scope) -> bool:
        # Under another setting, the proxy would refuse the question if the answer is yes.
        is_ours = self.joined == self._link.told == scope.xid
        return is_ours and self.found is None and self._state() is State.OPEN

    def ask(self, scope: Scope) -> None:
        with self._asking(scope):
            self._note(self.statements, self._link.probe())

    async def ask_async(self, scope: Scope) -> None:
        with self._asking(scope):
            self._note(self.statements, await self._link.probe_async())

    def look_before_attempts(self) -> Iterator[Query]:
        """Tells each enclosing `retry` whether a rollback would lose writes from before it."""
        for attempt in attempts.get():
            if attempt.began > self.began and self not in attempt.had_written:
                yield from self._look()
                attempt.had_written[self] = self.found is Found.WRITES

    def look_before_leaving(self, can_ask: bool) -> Iterator[Query]:
        """After a write, the proxy still allows SAVEPOINT, SET and SHOW under another setting."""
        if not any(scope.xid == self.joined == self._link.told for scope in list(self._scopes)):
            return
        if can_ask and not self.has_just_failed:
            yield from self._look()
        if self.found in (None, Found.WRITES):
            self._left_with_writes.add(self.joined)

    def _look(self) -> Iterator[Query]:
        if self.found is None:
            yield (query := Query(PROBE))
            self.found = Found(query.rows)

    @contextmanager
    def _asking(self, scope: Scope) -> Iterator[None]:
        try:
            yield
        except Exception:
            # Without an answer, open work counts as pending. But a broken connection looks idle.
            if self._state() is State.IDLE and not self.has_committed:
                scope.rollback_reason = scope.rollback_reason or _BROKEN

    def _note(self, statements_before: int, rows: int) -> None:
        # Another thread's statement may have made the answer stale.
        if self.statements == statements_before:
            self.found = Found(rows)

    def _state(self) -> State:
        if self.has_ended:
            return State.IDLE
        return State.BUSY if self.is_running else self._link.state()


links: WeakKeyDictionary[Any, Link] = WeakKeyDictionary()
"""The hooked connections, by the driver's own object, which all pools and ORMs above it share."""


def link_of(driver: object) -> Link | None:
    # Not `links.get`: the connections of other drivers may not allow a weak reference.
    return links[driver] if driver in links else None  # noqa: SIM401
