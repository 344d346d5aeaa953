"""Makes SQLAlchemy's statements part of the current transaction, and handles messages."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from sqlalchemy import Connection, Engine, event
from sqlalchemy.engine import ExceptionContext
from sqlalchemy.pool import ConnectionPoolEntry

from ._actions.sqlalchemy_messages import (
    publish,
    publish_async,
    receive,
    receive_async,
    record,
    record_async,
)
from ._context.scope import current_scope
from ._databases.address import address_of
from ._databases.batches import batch, note_partial_batch
from ._databases.connection import State, link_of
from ._databases.drivers import hook
from ._databases.pools.sqlalchemy import add_gate
from ._databases.postgresql.dbapi import DbApiLink, ending, hook_all_cursors
from ._databases.registry import note_database
from ._databases.sql import MYSQL
from ._databases.sql_text import begins_with_write
from ._databases.sqlalchemy.sessions import watch_sessions
from ._databases.sqlalchemy.unjoined import refuse_writes

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncEngine

__all__ = [
    "install",
    "publish",
    "publish_async",
    "receive",
    "receive_async",
    "record",
    "record_async",
]


_MYSQL_DRIVERS = ("pymysql", "mysqldb", "aiomysql", "asyncmy")
_LOGIN = "accede_login"


def install[T: Engine | AsyncEngine](engine: T) -> T:
    """Hooks an engine, synchronous or not, that connects to `accede proxy`. Returns the engine.

    An engine for another kind of database, such as SQLite, cannot join a transaction. It works as
    before, but its writes under an XID are refused.
    """
    target = engine if isinstance(engine, Engine) else engine.sync_engine
    if target.name not in ("postgresql", *MYSQL):
        refuse_writes(target)
        return engine
    _check_driver(target)
    if not event.contains(target, "before_execute", _before_statement):
        event.listen(target, "checkout", _on_checkout)
        event.listen(target, "before_execute", _before_statement)
        event.listen(target, "after_cursor_execute", _after_page, named=True)
        event.listen(target, "handle_error", _on_error)
        dialect: Any = target.dialect
        if target.driver == "psycopg2":
            event.listen(target, "do_connect", _before_connect)
            dialect.do_executemany = _as_batch(dialect.do_executemany)
        if target.driver == "pg8000":
            event.listen(target, "do_connect", _note_startup_parameters)
        dialect.do_commit = _observed(dialect.do_commit, commits=True)
        dialect.do_rollback = _observed(dialect.do_rollback, commits=False)
        watch_sessions(dialect)
    add_gate(target.pool, address_of(target.url.host, target.url.port))
    note_database(engine)
    return engine


def _check_driver(engine: Engine) -> None:
    if engine.name in MYSQL and engine.driver not in _MYSQL_DRIVERS:
        raise ValueError(
            f"the driver {engine.driver} cannot be hooked; use one of {', '.join(_MYSQL_DRIVERS)}"
        )


def _before_connect(
    dialect: object, entry: object, arguments: object, parameters: dict[str, Any]
) -> None:
    hook_all_cursors(parameters)


def _note_startup_parameters(
    dialect: object, entry: ConnectionPoolEntry, arguments: object, parameters: dict[str, Any]
) -> None:
    """pg8000 does not keep them."""
    entry.info[_LOGIN] = parameters.get("startup_params")


def _on_checkout(dbapi_connection: Any, entry: ConnectionPoolEntry, proxy: object) -> None:
    link = hook(entry.driver_connection)
    if isinstance(link, DbApiLink):
        if login := entry.info.get(_LOGIN):
            link.note_login(login)
        link.tell_now()


def _before_statement(connection: Connection, *statement: object) -> None:
    """Covers a connection that was checked out before `install`."""
    if connection.closed or connection.invalidated:
        return
    # A connection that was detached from its pool no longer names the driver's.
    if (driver := connection.connection.driver_connection) is not None:
        hook(driver)


def _after_page(conn: Connection, context: Any, executemany: bool, **_: object) -> None:
    """SQLAlchemy splits a long INSERT into pages, which the driver sees as separate calls."""
    link = link_of(conn.connection.driver_connection) if executemany else None
    if link and link.state() is State.IDLE:
        context._accede_has_committed = True


def _on_error(failure: ExceptionContext) -> None:
    if hasattr(failure.execution_context, "_accede_has_committed"):
        note_partial_batch()
    # The driver's hook sees at most the BEGIN that asyncpg needs first.
    scope = current_scope()
    if scope.xid and failure.is_disconnect and begins_with_write(failure.statement):
        scope.has_unsent_write = True
    connection = failure.connection
    if not (failure.is_disconnect and failure.statement and connection) or connection.invalidated:
        return
    if link := link_of(connection.connection.driver_connection):
        link.note_disconnection()


def _as_batch(executemany: Callable[..., None]) -> Callable[..., None]:
    """With `executemany_mode`, psycopg2 gets pages of other statements too."""

    def run(cursor: Any, *args: Any, **kwargs: Any) -> None:
        with batch(cursor.connection):
            executemany(cursor, *args, **kwargs)

    return run


def _observed(end: Callable[[Any], None], commits: bool) -> Callable[[Any], None]:
    def observed(connection: Any) -> None:
        with ending(getattr(connection, "driver_connection", connection), commits):
            end(connection)

    return observed
