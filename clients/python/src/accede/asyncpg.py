"""Makes the statements of asyncpg part of the current transaction."""

from __future__ import annotations

import asyncio
import functools
from typing import Any, TypeVar

from asyncpg import Connection, InterfaceError, Pool

from ._connection import ENDING, PROBE, Found, Link, State, links
from ._context import current_scope
from ._databases import note_connection, note_database
from ._pool_gate import PoolGate

__all__ = ["install"]

_Target = TypeVar("_Target")

_PROBE_SECONDS = 5


def install(target: _Target) -> _Target:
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

    async def acquire(pool: Any, timeout: float | None) -> Any:
        with gate.leaving_on_error(checkout := await gate.enter_async()):
            connection = await base._acquire(pool, timeout)
        # Unlike `release`, this future also tells of a connection that was closed.
        if checkout and (in_use := connection._holder._in_use):
            in_use.add_done_callback(lambda _: gate.leave(checkout))
        else:
            gate.leave(checkout)
        return connection

    # A pool has slots, so only a subclass can replace a method.
    members = {"__slots__": (), "_acquire": acquire, "_accede_gate": gate}
    pool.__class__ = type(base.__name__, (base,), members)


def _hook_connection(connection: Any) -> None:
    if connection not in links and not connection.is_closed():
        link = links[connection] = _Link(connection._protocol)
        connection._protocol = _Protocol(connection._protocol, link)


class _Link(Link):
    def __init__(self, protocol: Any) -> None:
        super().__init__()
        self._protocol = protocol
        self._probed: asyncio.Event | None = None
        self._was_closed = False

    def state(self) -> State:
        is_open = self._protocol.is_connected() and self._protocol.is_in_transaction()
        return State.OPEN if is_open else State.IDLE

    def is_lost(self) -> bool:
        return not self._was_closed and not self._protocol.is_connected()

    def note_closing(self) -> None:
        self._was_closed = not self.is_lost()

    def probe(self) -> int:
        raise RuntimeError("asyncpg cannot be asked without awaiting")

    async def probe_async(self) -> int:
        await self.wait_for_probe()
        self._probed = probed = asyncio.Event()
        try:
            return await self.count(PROBE, _PROBE_SECONDS)
        finally:
            self._probed = None
            probed.set()

    async def wait_for_probe(self) -> None:
        """asyncpg would fail another task's statement instead of queuing it."""
        while self._probed:
            await self._probed.wait()

    async def count(self, text: str, timeout: float | None = None) -> int:
        status = await self._protocol.query(text, timeout)
        return int(status[7:]) if status.startswith("SELECT") else 0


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

    async def prepare(self, name: str, query: str, *args: Any, **kwargs: Any) -> Any:
        return await self._send(query, self._protocol.prepare, name, query, *args, **kwargs)

    async def query(self, query: str, timeout: Any) -> Any:
        if not ENDING.fullmatch(query):
            return await self._run(self._protocol.query, query, timeout)
        await self._take_turn()
        self._link.start_ending(commits=False)
        with self._link.stopping():
            status = await self._protocol.query(query, timeout)
            # The COMMIT of a failed transaction succeeds with the status ROLLBACK.
            self._link.start_ending(commits=status == "COMMIT")
        await self._ask_ahead()
        return status

    async def _run(self, operation: Any, /, *args: Any, **kwargs: Any) -> Any:
        was_idle = self._link.state() is State.IDLE
        statement = args[0] if args else kwargs.get("state")
        text = getattr(statement, "query", statement)
        result = await self._send(text, operation, *args, **kwargs)
        if was_idle and self._link.local:
            # That was a BEGIN.
            self._link.local.found = Found.NOTHING
        await self._ask_ahead()
        return result

    async def _send(self, text: object, operation: Any, /, *args: Any, **kwargs: Any) -> Any:
        await self._take_turn()
        with self._link.stopping():
            for query in self._link.start(text):
                query.rows = await self._link.count(query.text)
            return await operation(*args, **kwargs)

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
