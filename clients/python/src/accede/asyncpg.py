"""Makes the statements of asyncpg part of the current transaction."""

import asyncio
import functools
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

from asyncpg import Connection, FeatureNotSupportedError, InterfaceError, Pool, Record

from ._context.scope import current_scope
from ._coordinator.late_work import learn_decision_async, must_wait
from ._databases.address import Address
from ._databases.bypass import Guard, guard_for
from ._databases.connection import ENDING, Found, Link, State, link_of, links
from ._databases.pools.gate import PoolGate
from ._databases.registry import note_connection, note_database

__all__ = ["install"]


_PROBE_SECONDS = 5
_POOL_RESET = "SELECT pg_advisory_unlock_all();\nCLOSE ALL;"


def install[Target](target: Target) -> Target:
    """Hooks a connection or a pool. Returns it."""
    if isinstance(target, Pool):
        _hook_pool(target)
        note_database(target)
    elif isinstance(target, Connection):
        # A pool hands out proxies, which claim to be connections.
        _hook_connection(getattr(target, "_con", target))
        note_connection()
    else:
        raise TypeError(f"expected a connection or a pool of asyncpg, not {type(target).__name__}")
    return target


def _hook_pool(pool: Any) -> None:
    if not hasattr(pool, "_accede_gate"):
        _add_gate(pool)
    own_init = pool._init

    async def init(connection: Any) -> None:
        if own_init:
            await own_init(connection)
        _hook_connection(connection)

    pool._init = init
    for holder in pool._holders:
        if holder._con is not None:
            _hook_connection(holder._con)


def _add_gate(pool: Any) -> None:
    base, size = type(pool), pool.get_max_size()
    gate = PoolGate("asyncpg.Pool", lambda: size)
    address = Address()

    async def acquire(pool: Any, timeout: float | None) -> Any:
        with gate.taking(checkout := await gate.enter_async()), address.connecting():
            connection = await base._acquire(pool, timeout)
        if link := link_of(connection._con):
            link.note_address(address)
        # Unlike `release`, this future also tells of a connection that was closed.
        if checkout and (in_use := connection._holder._in_use):
            in_use.add_done_callback(lambda _: gate.leave(checkout))
        else:
            gate.leave(checkout)
        if must_wait():
            await pool.release(connection)
            return await acquire(pool, timeout)
        return connection

    # A pool has slots, so only a subclass can replace a method.
    members = {"__slots__": (), "_acquire": acquire, "_accede_gate": gate}
    pool.__class__ = type(base.__name__, (base,), members)


def _hook_connection(connection: Any) -> None:
    if connection not in links and not connection.is_closed():
        link = links[connection] = _Link(connection._protocol)
        link.note_login(connection._params.server_settings)
        connection._protocol = _Protocol(connection._protocol, link)


class _Link(Link):
    def __init__(self, protocol: Any) -> None:
        self._protocol = protocol
        self._probed: asyncio.Event | None = None
        self._was_closed = False
        self._described_question: Any = None
        super().__init__()

    def parameter(self, name: str) -> str | None:
        return getattr(self._protocol.get_settings(), name, None)

    def backend_pid(self) -> int | None:
        return int(self._protocol.get_server_pid())

    def is_closed(self) -> bool:
        return not self._protocol.is_connected()

    def unsupported(self, text: str) -> Exception:
        return FeatureNotSupportedError(text)

    def is_pool_reset(self, statement: object) -> bool:
        return isinstance(statement, str) and _POOL_RESET in statement

    def state(self) -> State:
        is_open = self._protocol.is_connected() and self._protocol.is_in_transaction()
        return State.OPEN if is_open else State.IDLE

    def is_lost(self) -> bool:
        return not self._was_closed and not self._protocol.is_connected()

    def note_closing(self) -> None:
        self._was_closed = not self.is_lost()

    def probe(self) -> object:
        raise RuntimeError("asyncpg cannot be asked without awaiting")

    async def probe_async(self) -> object:
        await self.wait_for_probe()
        self._probed = probed = asyncio.Event()
        try:
            return await self._ask(_PROBE_SECONDS)
        finally:
            self._probed = None
            probed.set()

    async def wait_for_probe(self) -> None:
        """asyncpg would fail another task's statement instead of queuing it."""
        while self._probed:
            await self._probed.wait()

    async def start_statement(self, text: object) -> None:
        for query in self.start(text):
            if query.text == self.question:
                query.value = await self._ask(None)
            else:
                await self._protocol.query(query.text, None)

    @asynccontextmanager
    async def guarded(self, guard: Guard) -> AsyncIterator[None]:
        try:
            await self._protocol.query("; ".join(guard.opening()), None)
            yield
        except (Exception, asyncio.CancelledError) as error:
            for text in guard.closing_after(error):
                with suppress(Exception):
                    await self._protocol.query(text, None)
            raise
        await self._protocol.query(guard.closing(), None)

    async def _ask(self, timeout: float | None) -> object:
        """asyncpg returns rows only for a prepared statement."""
        if (statement := self._described_question) is None:
            statement = await self._protocol.prepare(
                "", self.question, timeout, record_class=Record
            )
            statement._init_codecs()
            if _parse_at_each_run(statement):
                self._described_question = statement
        rows = await self._protocol.bind_execute(statement, (), "", 0, False, timeout)
        return rows[0][0]


def _parse_at_each_run(statement: Any) -> bool:
    """Any query drops the unnamed statement. Returns False if asyncpg is too old to help that."""
    if not hasattr(statement, "mark_unprepared") or statement.name:
        return False
    statement.mark_unprepared()
    return True


class _Protocol:
    """Stands in for the object through which connections, statements and cursors reach the server.

    A subclass of Connection would miss prepared statements and cursors.
    """

    def __init__(self, protocol: Any, link: _Link) -> None:
        self._protocol, self._link = protocol, link
        for name in ("bind_execute", "bind_execute_many", "bind", "execute", "copy_in", "copy_out"):
            setattr(self, name, functools.partial(self._run, getattr(protocol, name)))

    def __getattr__(self, name: str) -> Any:
        return getattr(self._protocol, name)

    def close(self, timeout: Any) -> Any:
        self._link.note_closing()
        return self._protocol.close(timeout)

    def abort(self) -> None:
        self._link.note_closing()
        self._protocol.abort()

    async def prepare(self, name: str, query: str, /, *args: Any, **kwargs: Any) -> Any:
        await self._learn_decision(query)
        await self._take_turn()
        with self._link.stopping():
            await self._link.start_statement(query)
            if local := self._link.local:
                # It does not run yet.
                local.is_sent = False
            return await self._protocol.prepare(name, query, *args, **kwargs)

    async def query(self, query: str, timeout: Any) -> Any:
        if not (ending := ENDING.fullmatch(query)):
            return await self._run(self._protocol.query, query, timeout)
        await self._take_turn()
        self._link.start_ending(commits=ending[1].upper() == "COMMIT")
        with self._link.stopping():
            status = await self._protocol.query(query, timeout)
            # The COMMIT of a failed transaction succeeds with the status ROLLBACK.
            self._link.start_ending(status == "COMMIT", query)
        await self._ask_ahead()
        return status

    async def _run(self, operation: Any, /, *args: Any, **kwargs: Any) -> Any:
        was_idle = self._link.state() is State.IDLE
        result = await self._send(operation, *args, **kwargs)
        if was_idle and self._link.local:
            # That was a BEGIN.
            self._link.local.found = Found.NOTHING
        await self._ask_ahead()
        return result

    async def _send(self, operation: Any, /, *args: Any, **kwargs: Any) -> Any:
        statement = args[0] if args else kwargs.get("state")
        text = getattr(statement, "query", statement)
        await self._learn_decision(text)
        await self._take_turn()
        with self._link.stopping():
            await self._link.start_statement(text)
            if not (guard := guard_for(self._link, text)):
                return await operation(*args, **kwargs)
            _parse_at_each_run(statement)
            async with self._link.guarded(guard):
                return await operation(*args, **kwargs)

    async def _learn_decision(self, statement: object) -> None:
        if self._link.is_between_transactions() and not self._link.is_pool_reset(statement):
            await learn_decision_async()

    async def _take_turn(self) -> None:
        await self._link.wait_for_probe()
        # asyncpg refuses this too, but by then the running statement would count as stopped.
        if self._link.local and self._link.local.is_running:
            raise InterfaceError("cannot perform operation: another operation is in progress")

    async def _ask_ahead(self) -> None:
        """The end of a plain `with accede.transaction` cannot await the answer, so get it now."""
        scope, local = current_scope(), self._link.local
        if scope.ends_synchronously and local and local.must_ask(scope):
            await local.ask_async(scope)
