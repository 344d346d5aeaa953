"""What the drivers' hooks share: a connection's `accede.xid`, and its local transaction."""

import asyncio
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from enum import Enum, IntEnum, auto
from typing import Any
from weakref import WeakKeyDictionary

from .._context.enclosing import LocalWork
from .._context.scope import OUTSIDE, Scope, attempts, current_scope, inherited_scope
from .._context.unmarked import is_serving, warn_of_write
from .._context.waiting import in_thread, running_task
from .._context.work import Attempt
from .address import Address
from .errors import is_conflict, is_definite, is_outage, is_refused_write
from .history import History
from .sql_text import begins_with_write, is_one_select, may_write, only_reads

_QUESTION = "SHOW accede.state"
_DIRECT_QUESTION = (
    "SELECT CASE WHEN pg_current_xact_id_if_assigned() IS NULL THEN 'read' ELSE 'written' END"
)

# These need no XID, and some drivers refuse a SET in the failed transaction that they end.
ENDING = re.compile(r"\s*(COMMIT|ROLLBACK)(\s+TO\s+(SAVEPOINT\s+)?\w+)?\s*;?\s*", re.IGNORECASE)

UNKNOWN = "?"
"""A placeholder for a statement without a text, which counts as one that may write."""

_OWN_DEFAULT = re.compile(r"accede\.xid\W+(required|local)|~local")

_RUNNING = "a statement was still running at the end; wait for the thread or task that sent it"
_FAILED = "a local transaction had failed and was still open at the end; roll it back, or raise"
_BROKEN = "a connection broke while its local transaction was still open"
_OUTAGE = (
    "a local transaction that may have written lost its connection to the proxy, or the proxy lost "
    "the coordinator; let that error through, and repeat the whole transaction"
)
_POOLER = (
    "accede: this connection reaches the proxy through a pooler such as PgBouncer, whose clients "
    "would inherit each other's XIDs; connect the service to the proxy, and put the pooler behind "
    "it with --behind-pooler"
)
_OPEN = (
    "a local transaction that wrote was still open at the end; commit the session, or leave "
    "atomic(), inside accede.transaction or the request"
)


class Found(IntEnum):
    NOTHING = 0
    ROW_LOCKS = 1
    WRITES = 2

    @classmethod
    def of(cls, state: object) -> Found:
        """Takes the proxy's answer. A transaction that has failed may have written."""
        name = state.decode() if isinstance(state, bytes) else state
        if name in ("idle", "read"):
            return cls.NOTHING
        return cls.ROW_LOCKS if name == "locked" else cls.WRITES


class State(Enum):
    """What the driver knows without asking. A closed connection is idle."""

    IDLE = auto()
    BUSY = auto()
    OPEN = auto()
    FAILED = auto()


LIBPQ_STATES = {0: State.IDLE, 1: State.BUSY, 2: State.OPEN, 3: State.FAILED, 4: State.IDLE}


@dataclass
class Query:
    """A statement of the package's own. The driver's hook sends it, and fills in `value`."""

    text: str
    value: object = None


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
        self.is_direct = self.parameter("accede.proxy") != "on"
        """It reaches the database itself."""
        self.address: Address | None = None
        """Only an engine, a pool or Django gives it one."""
        self._is_beginning = True
        """Nothing has succeeded since its last local transaction, and it is not ending one."""
        self.has_own_default = False
        """Its login says `required` or `local`, which then decides about code without a context."""
        self.is_in_test_case: Callable[[], bool] = lambda: False
        """Whether a test case has wrapped everything in a local transaction."""
        # A pooler passes the proxy's parameter on, but makes up a process id of its own.
        announced = self.parameter("accede.pid")
        pid = self.backend_pid() if announced else None
        self._is_behind_pooler = pid is not None and str(pid % 2**32) != announced
        self._has_told_xid = False
        self._reads_can_wait = self.parameter("accede.reads") == "wait"
        self._told_reads: str | None = "wait"

    @property
    def question(self) -> str:
        """Asks what the open local transaction has done."""
        return _DIRECT_QUESTION if self.is_direct else _QUESTION

    @property
    def is_standby(self) -> bool:
        """PostgreSQL reports a promotion only with the result of the next statement."""
        return self.is_direct and self.parameter("in_hot_standby") == "on"

    @property
    def is_read_only(self) -> bool:
        """Only by default, so a local transaction may still ask to write."""
        return self.parameter("default_transaction_read_only") == "on"

    def is_pool_reset(self, statement: object) -> bool:
        """Whether a pool sends this by itself when it takes the connection back."""
        return False

    def parameter(self, name: str) -> str | None:
        """What PostgreSQL or the proxy has last reported, without a round trip."""
        return None

    def backend_pid(self) -> int | None:
        return None

    def unsupported(self, text: str) -> Exception:
        """The driver's error for a statement that is not supported."""
        raise NotImplementedError

    def autocommits(self) -> bool:
        return self.state() is State.IDLE

    def state(self) -> State:
        raise NotImplementedError

    def is_between_transactions(self) -> bool:
        """Whether late work may wait here. The running statement may be another task's."""
        state, local = self.state(), self.local
        return state is State.IDLE or (state is State.BUSY and local is not None and local.commits)

    def is_lost(self) -> bool:
        """Whether the driver has noticed a broken connection without telling the application."""
        return False

    def is_closed(self) -> bool:
        """For drivers whose error does not say that it has ended the connection."""
        return False

    def has_ended_unseen(self) -> bool:
        """Whether the application has ended the local transaction on the driver's own object."""
        return False

    def probe(self) -> object:
        """Sends `question` between two statements, and returns the answer."""
        raise NotImplementedError

    async def probe_async(self) -> object:
        return await asyncio.wrap_future(in_thread(self.probe))

    def note_login(self, options: object) -> None:
        """Takes PostgreSQL's startup options or parameters, or MySQL's user name."""
        self.has_own_default = bool(_OWN_DEFAULT.search(str(options)))

    def note_address(self, address: Address) -> None:
        self.address, address.is_direct = address, self.is_direct

    def note_disconnection(self) -> None:
        """A local transaction that cannot begin counts like a failure to connect."""
        is_reset = self.local is not None and self.is_pool_reset(self.local.statement)
        if self.address and self._is_beginning and not is_reset:
            self.address.note_failure()

    def setting(self, scope: Scope) -> str:
        # Without a proxy, the capture refuses writes under `local`, even those of tests and seeds.
        if self.is_direct and (scope.is_implied or scope is OUTSIDE):
            return ""
        return "" if scope is OUTSIDE and self.has_own_default else scope.setting

    def allow_plain_writes(self) -> None:
        """Lets the local transaction write without an XID, where no statement can ask for that."""

    def must_tell_reads(self, reads: str) -> bool:
        return self._reads_can_wait and reads != self._told_reads

    def tell(self, setting: str, reads: str) -> Iterator[Query]:
        if self._is_behind_pooler:
            raise self.unsupported(_POOLER)
        if setting != self.told and not self.is_standby:
            # If the hook is interrupted, the statement may or may not have arrived.
            self.told = None
            self._has_told_xid |= setting not in ("", "local")
            yield Query(f"SET accede.xid = '{setting}'")
            self.told, self._told_reads = setting, "wait"
        if self.must_tell_reads(reads):
            self._told_reads = None
            yield Query(f"SET accede.reads = '{reads}'")
            self._told_reads = reads

    def start(self, statement: object) -> Iterator[Query]:
        self._notice_unseen_end()
        scope, state, local = current_scope(), self.state(), self.local
        if local is None or (state is State.IDLE and not local.is_running):
            self._end(committed=False)
            local = self.local = LocalTransaction(self, commits=state is State.IDLE)
        # Another task may have learned of the commit, but half of this must not become ordinary.
        inherited = inherited_scope()
        if inherited.xid and inherited.successor and local.joined in (inherited.xid, "closed"):
            scope = inherited
        local.is_running, local.task = True, running_task()
        local.statement, local.is_sent = UNKNOWN if statement is None else statement, False
        local.statements += 1
        local.attempts.update(attempts.get())
        local.only_statement = statement if local.statements == 1 else None
        # Before the setting is read: a scope that is finishing either sees this or refuses it.
        if not self.is_direct:
            local.join(scope)
        setting = self.setting(scope)
        needs_mark_later = scope is OUTSIDE and setting == "local" and is_serving()
        if needs_mark_later and begins_with_write(statement):
            warn_of_write()
        # A failed transaction accepts only a rollback, which moves it to no other XID.
        local.joining = None if state is State.FAILED else setting
        if local.joined is None:
            local.joined = setting
        if state is State.OPEN:
            yield from local.look_before_attempts()
        if state is not State.IDLE and setting != self.told:
            yield from local.look_before_leaving(can_ask=state is State.OPEN)
        local.found = None
        yield from self.tell(setting, scope.reads)
        local.is_sent = True

    def start_ending(self, commits: bool, statement: object = None) -> None:
        """`statement` matters if it may be a rollback to a savepoint."""
        self._notice_unseen_end()
        self._is_beginning = False
        # Unlike the proxy, the database takes a SET back with a rollback, which may restore an XID.
        if self.is_direct and self._has_told_xid:
            self.told = None
        if local := self.local:
            local.is_running, local.found, local.only_statement = True, None, None
            local.commits = commits and self.state() is not State.FAILED
            local.statement, local.is_sent = statement, True

    def stop(self, error: BaseException | None) -> None:
        if error is not None and is_refused_write(error):
            self._note_refused_write()
        state = self.state()
        if isinstance(error, Exception) and (is_outage(error) or self.is_closed()):
            self.note_disconnection()
        else:
            self._is_beginning = state is State.IDLE
        if not (local := self.local):
            return
        local.has_just_failed = error is not None
        local.notice_commit()
        if error is not None:
            local.note_error(error)
        else:
            local.note_success()
        if state is State.IDLE:
            self._end(committed=error is None and local.commits)
        elif state is not State.BUSY:
            local.commits = False
        local.is_running, local.joining, local.statement = False, None, None

    @contextmanager
    def stopping(self) -> Iterator[None]:
        try:
            yield
        except BaseException as error:
            self.stop(error)
            raise
        self.stop(None)

    def _note_refused_write(self) -> None:
        if self.told == "closed":
            inherited_scope().note_refusal("write")
        elif (scope := current_scope()).is_lost:
            scope.roll_back_only("a write was refused, because its request has no XID")

    def _notice_unseen_end(self) -> None:
        # That may have been a commit, whose hooks must not be lost.
        if self.local and self.local.history.is_followed and self.has_ended_unseen():
            self.local.history.end(committed=True)

    def _end(self, committed: bool) -> None:
        local, self.local = self.local, None
        if local:
            local.end(committed)


class LocalTransaction(LocalWork):
    """A connection's transaction, or one statement in autocommit mode."""

    def __init__(self, link: Link, commits: bool) -> None:
        self._link = link
        self.commits = commits
        """If the running statement succeeds and leaves the connection idle, it has committed."""
        self.has_just_failed = False
        """Not every driver knows a failed transaction from an open one."""
        self.statements = 0
        self.history = History()
        self.task: object = None
        """The task or thread that has sent its last statement."""
        self.statement: object = None
        """The text of the running statement. A COMMIT may have none."""
        self.is_sent = False
        """The package's own queries are done, so the running statement may reach the server."""
        self.attempts: set[Attempt] = set()
        """Those that have sent its statements. Its commit may be noticed outside them."""
        self.only_statement: object = None
        """Its text, while it consists of a single statement."""
        self.joined: str | None = None
        """The setting of the last statement that succeeded."""
        self._left_with_writes: set[str | None] = set()
        """Earlier values of `joined` under which this may have written."""
        self.joining: str | None = None
        self.found: Found | None = None
        """The database's answer since the last statement."""
        self._announced = link.parameter("accede.written")
        super().__init__()

    def notice_commit(self) -> None:
        """The proxy announces each commit that has added writes to a global transaction."""
        announced = self._link.parameter("accede.written") if self._scopes else None
        if announced and announced != self._announced:
            self._announced = announced
            self.note_written(announced.partition(" ")[0])
            self.history.end(committed=True)

    def note_written(self, xid: str | None) -> None:
        for scope in self._scopes_in(xid):
            scope.note_write()
            scope.has_unsent_write = False
            scope.note_progress()
            for attempt in list(self.attempts):
                attempt.has_written |= attempt.xid == xid

    def note_success(self) -> None:
        if self.joining is not None:
            self.joined = self.joining
            current_scope().unreached.discard(self._link.address)
        if self.is_sent and self.statement:
            self.history.add(self.statement)

    def note_error(self, error: BaseException) -> None:
        self.note_failure()
        if is_outage(error) or self._link.is_closed():
            self._note_outage()
        if is_conflict(error):
            for scope in self._scopes_in(self._link.told):
                scope.has_conflict = scope.is_retryable = True
        elif self.commits and not is_definite(error) and not is_one_select(self.only_statement):
            self.note_written(self._link.told)

    def _note_outage(self) -> None:
        """The proxy cannot tell the coordinator of this loss, as it does of others."""
        statement = None if self._link.is_pool_reset(self.statement) else self.statement
        is_writing = bool(statement) and self.is_sent and may_write(statement)
        for scope in list(self._scopes):
            if is_writing or self.history.may_have_written():
                scope.rollback_reason = scope.rollback_reason or _OUTAGE
            elif statement and not only_reads(statement):
                scope.has_unsent_write = True

    def end(self, committed: bool) -> None:
        self.notice_commit()
        if committed and not self._link.is_pool_reset(self.only_statement):
            for scope in self._scopes_in(self.joined):
                scope.has_conflict = scope.has_unsent_write = False
        super().end(committed)
        self.history.end(committed)

    def is_open(self) -> bool:
        return self._state() is not State.IDLE

    def is_of_test_case(self) -> bool:
        return self._link.is_in_test_case()

    def has_failed(self) -> bool:
        return self.has_just_failed or self._state() is State.FAILED

    def has_open_write(self) -> bool:
        if not self.is_open() or not self.history.may_have_written():
            return False
        return self.history.has_write() if self.found is None else self.found is Found.WRITES

    def look(self) -> None:
        if self._is_worth_a_look():
            with suppress(Exception):
                self._note(self.statements, self._link.probe())

    async def look_async(self) -> None:
        if self._is_worth_a_look():
            with suppress(Exception):
                self._note(self.statements, await self._link.probe_async())

    def _is_worth_a_look(self) -> bool:
        is_unknown = self.found is None and self._state() is State.OPEN
        return is_unknown and self.history.may_have_written()

    def problem(self, scope: Scope) -> str | None:
        state = self._state()
        if state is State.IDLE:
            # The hook of a cursor does not see a commit on the driver's own connection.
            self.notice_commit()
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
        return self.joined == scope.xid and self.found is None and self._state() is State.OPEN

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
        """A later answer would not say under which setting the transaction has written."""
        if self.joined != self._link.told or not self._scopes_in(self.joined):
            return
        if can_ask and not self.has_just_failed:
            yield from self._look()
        if self.found in (None, Found.WRITES):
            self._left_with_writes.add(self.joined)

    def _scopes_in(self, xid: str | None) -> list[Scope]:
        return [scope for scope in list(self._scopes) if scope.xid == xid]

    def _look(self) -> Iterator[Query]:
        if self.found is None:
            yield (query := Query(self._link.question))
            self.found = Found.of(query.value)

    @contextmanager
    def _asking(self, scope: Scope) -> Iterator[None]:
        try:
            yield
        except Exception:
            # Without an answer, open work counts as pending. But a broken connection looks idle.
            if self._state() is State.IDLE and not self.has_committed:
                scope.rollback_reason = scope.rollback_reason or _BROKEN

    def _note(self, statements_before: int, answer: object) -> None:
        # Another thread's statement may have made the answer stale.
        if self.statements == statements_before:
            self.found = Found.of(answer)

    def _state(self) -> State:
        if self.has_ended:
            return State.IDLE
        return State.BUSY if self.is_running else self._link.state()


links: WeakKeyDictionary[Any, Link] = WeakKeyDictionary()
"""The hooked connections, by the driver's own object, which all pools and ORMs above it share."""


def link_of(driver: object) -> Link | None:
    # Not `links.get`: the connections of other drivers may not allow a weak reference.
    return links[driver] if driver in links else None


def is_proxied(driver: object) -> bool:
    """Whether a connection is hooked, and not known to reach the database itself."""
    link = link_of(driver)
    return link is not None and not link.is_direct
