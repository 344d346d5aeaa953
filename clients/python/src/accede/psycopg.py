"""Makes the statements of psycopg 3 part of the current transaction."""

import functools
import inspect
import weakref
from collections.abc import Callable, Generator
from contextlib import suppress
from typing import Any

from psycopg import AsyncConnection, AsyncCursor, Connection, Cursor, Error, Transaction, errors
from psycopg.sql import Composed

from ._databases.address import Address
from ._databases.after_commit import running_postponed
from ._databases.bypass import Guard, guard_for
from ._databases.connection import LIBPQ_STATES, Link, State, links
from ._databases.pools.psycopg import add_gate
from ._databases.postgresql.psycopg_late_work import delay_late_statements
from ._databases.registry import note_connection, note_database

__all__ = ["install"]

# psycopg writes each operation once, as a generator that `wait` drives, with or without asyncio.
_Steps = Generator[Any, Any, Any]
_SAVEPOINT_COMMANDS = (b"SAVEPOINT", b"RELEASE", b"ROLLBACK TO")


def install[Target](target: Target) -> Target:
    """Hooks a connection or a pool of `psycopg_pool`, synchronous or not. Returns it."""
    if isinstance(target, (Connection, AsyncConnection)):
        _hook_connection(target)
        note_connection()
    elif hasattr(target, "getconn") and hasattr(target, "connection_class"):
        _hook_pool(target)
        note_database(target)
    else:
        raise TypeError(
            f"expected a connection or a pool of psycopg 3, not {type(target).__name__}"
        )
    return target


def _hook_pool(pool: Any) -> None:
    add_gate(pool)
    take, address = pool.getconn, Address()

    def hooked(connection: Any) -> Any:
        _hook_connection(connection)._accede.note_address(address)
        return connection

    def getconn(*args: Any, **kwargs: Any) -> Any:
        with address.connecting(pool):
            return hooked(take(*args, **kwargs))

    async def getconn_async(*args: Any, **kwargs: Any) -> Any:
        with address.connecting(pool):
            return hooked(await take(*args, **kwargs))

    pool.getconn = getconn_async if inspect.iscoroutinefunction(take) else getconn


def _hook_connection(connection: Any) -> Any:
    if not hasattr(connection, "_accede"):
        _watch_cursors()
        _watch_commits()
        delay_late_statements()
        connection._accede = _Link(connection)
        connection.__class__ = _hooked(connection.__class__)
    links[connection] = connection._accede
    return connection


@functools.cache
def _watch_cursors() -> None:
    """A cursor tells its connection that a statement starts, but not which."""

    def watch(cursor_class: Any, name: str) -> None:
        start = getattr(cursor_class, name)

        def watched(cursor: Any, query: object = None, *args: Any, **kwargs: Any) -> Any:
            # A COPY goes through both methods, and the second does not get its text.
            if query is not None and (link := getattr(cursor.connection, "_accede", None)):
                link.next_statement = query
            return start(cursor, query, *args, **kwargs)

        setattr(cursor_class, name, watched)

    for cursor_class in (Cursor, AsyncCursor):
        watch(cursor_class, "_start_query")
        watch(cursor_class, "_start_copy_gen")


@functools.cache
def _watch_commits() -> None:
    for owner, name in ((Connection, "commit"), (Transaction, "__exit__")):
        setattr(owner, name, running_postponed(getattr(owner, name)))


@functools.cache
def _hooked(base: Any) -> type:
    """A cursor factory would not do: users replace it, and it sees no commit."""

    class Hooked(base):  # type: ignore[misc]
        def _start_query(self) -> _Steps:
            """Every kind of cursor calls this before each statement."""
            statement, self._accede.next_statement = self._accede.next_statement, None
            for query in self._accede.start(statement):
                result = yield from self._exec_command(query.text)
                if self._pipeline:
                    # An earlier error would make the server skip the statement.
                    yield from self._pipeline._sync_gen()
                query.value = _value_of(result)
            yield from super()._start_query()
            yield from self._accede.open_guard(statement)
            if self._pipeline and self.autocommit:
                self._accede.await_sync(self._pipeline)

        def _exec_command(self, command: Any, *args: Any, **kwargs: Any) -> Any:
            if command in (b"COMMIT", b"ROLLBACK"):
                self._accede.start_ending(commits=command == b"COMMIT")
            elif isinstance(command, bytes) and command.startswith(_SAVEPOINT_COMMANDS):
                if local := self._accede.local:
                    local.history.add(command)
                    local.found = None
            # A cursor on the server runs its query only as it is fetched.
            elif self._accede.is_direct and _moves_cursor(command, self):
                yield from self._accede.open_guard(command)
            return (yield from super()._exec_command(command, *args, **kwargs))

        def wait(self, gen: _Steps, *args: Any, **kwargs: Any) -> Any:
            return super().wait(_stopping(self._accede, gen), *args, **kwargs)

    Hooked.__name__ = Hooked.__qualname__ = base.__name__
    return Hooked


def _moves_cursor(command: object, connection: Any) -> bool:
    text = command.as_string(connection) if isinstance(command, Composed) else ""
    return text.startswith(("FETCH", "MOVE"))


def _value_of(result: Any) -> object:
    """A pipeline gives no result."""
    return result.get_value(0, 0) if result and result.ntuples else None


def _stopping(link: _Link, steps: _Steps) -> _Steps:
    # Not for GeneratorExit: by the time abandoned steps are collected, others may be running.
    try:
        result = yield from link.closing_guard(steps) if link.is_direct else steps
    except Exception as error:
        link.stop(error)
        raise
    link.stop(None)
    return result


class _Link(Link):
    def __init__(self, connection: Any) -> None:
        self._connection: Callable[[], Any] = weakref.ref(connection)
        self._awaits_sync = False
        self._guard: Guard | None = None
        self.next_statement: object = None
        super().__init__()
        if not connection.closed:
            self.note_login(connection.pgconn.options)

    def parameter(self, name: str) -> str | None:
        connection = self._connection()
        if connection is None or connection.closed:
            return None
        value = connection.pgconn.parameter_status(name.encode())
        return value.decode() if value else None

    def backend_pid(self) -> int | None:
        return int(self._connection().pgconn.backend_pid)

    def is_closed(self) -> bool:
        connection = self._connection()
        return connection is None or bool(connection.closed)

    def unsupported(self, text: str) -> Exception:
        return errors.FeatureNotSupported(text)

    def open_guard(self, statement: object) -> _Steps:
        if not (guard := guard_for(self, statement, can_guard=not self._connection()._pipeline)):
            return
        # A cursor that was declared elsewhere is described and fetched in one step.
        if self._guard and self.state() is not State.IDLE:
            return
        self._guard = guard
        for text in guard.opening():
            yield from self._connection()._exec_command(text)

    def closing_guard(self, steps: _Steps) -> _Steps:
        try:
            result = yield from steps
        except Exception as error:
            if guard := self._take_guard():
                for text in guard.closing_after(error):
                    with suppress(Error):
                        yield from self._connection()._exec_command(text)
            raise
        if guard := self._take_guard():
            # The error of a stream has come in an earlier step.
            with suppress(errors.InFailedSqlTransaction):
                yield from self._connection()._exec_command(guard.closing())
        return result

    def _take_guard(self) -> Guard | None:
        # A COPY or a stream takes several steps.
        if self.state() is State.BUSY:
            return None
        guard, self._guard = self._guard, None
        return guard

    def await_sync(self, pipeline: Any) -> None:
        """A pipeline's statements commit at its next Sync, but look idle once they have results."""

        def enqueue_sync() -> None:
            del pipeline._enqueue_sync
            self._awaits_sync = False
            pipeline._enqueue_sync()

        pipeline._enqueue_sync, self._awaits_sync = enqueue_sync, True

    def state(self) -> State:
        connection = self._connection()
        if connection is None:
            return State.IDLE
        if connection._pipeline and connection._pipeline.result_queue:
            return State.BUSY
        state = LIBPQ_STATES[connection.pgconn.transaction_status]
        is_unsynced = connection._pipeline and self._awaits_sync
        return State.BUSY if state is State.IDLE and is_unsynced else state

    def probe(self) -> object:
        connection = self._free_connection()
        if isinstance(connection, AsyncConnection):
            result = connection.pgconn.exec_(self.question.encode())
            if result.error_message:
                raise RuntimeError("the database did not answer")
            return _value_of(result)
        with connection.lock:
            return _value_of(connection.wait(connection._exec_command(self.question)))

    async def probe_async(self) -> object:
        connection = self._free_connection()
        if isinstance(connection, Connection):
            return await super().probe_async()
        async with connection.lock:
            return _value_of(await connection.wait(connection._exec_command(self.question)))

    def _free_connection(self) -> Any:
        connection = self._connection()
        if connection._pipeline or connection.lock.locked():
            raise RuntimeError("the connection is in use")
        return connection
