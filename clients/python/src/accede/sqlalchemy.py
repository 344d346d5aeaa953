"""Makes SQLAlchemy's statements part of the current transaction, and handles messages."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, TypeVar

from sqlalchemy import Connection, Engine, event
from sqlalchemy.pool import ConnectionPoolEntry

from ._connection import Told, execute, note_if_write
from ._sqlalchemy_messages import (
    publish,
    publish_async,
    receive,
    receive_async,
    record,
    record_async,
)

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

_Engine = TypeVar("_Engine", bound="Engine | AsyncEngine")
_OWN = {"accede_own": True, "stream_results": False, "yield_per": None}


def install(engine: _Engine) -> _Engine:
    """Hooks an engine, synchronous or not, that connects to `accede proxy`. Returns the engine."""
    target = engine if isinstance(engine, Engine) else engine.sync_engine
    if target.dialect.name != "postgresql":
        raise ValueError(f"accede proxy serves PostgreSQL, but this engine is for {target.name}")
    if not event.contains(target, "before_cursor_execute", _before_statement):
        event.listen(target, "checkout", _on_checkout)
        event.listen(target, "before_cursor_execute", _before_statement)
    return engine


def _told(info: dict[Any, Any]) -> Told:
    told: Told = info.setdefault("accede", Told())
    return told


def _on_checkout(dbapi_connection: Any, entry: ConnectionPoolEntry, proxy: object) -> None:
    """Covers `raw_connection` and COPY, which would otherwise run under the last user's XID."""

    def send(statement: str) -> None:
        # After a BEGIN, the driver would refuse to change the isolation level.
        autocommit, dbapi_connection.autocommit = dbapi_connection.autocommit, True
        execute(dbapi_connection, statement)
        # After an error the pool discards the connection.
        dbapi_connection.autocommit = autocommit

    _told(entry.info).update(send)


def _before_statement(
    connection: Connection,
    cursor: object,
    statement: str,
    parameters: object,
    context: Any,
    many: bool,
) -> None:
    if context is not None and "accede_own" in context.execution_options:
        return
    # In a failed transaction the proxy refuses a prepared SET, and ROLLBACK TO needs no XID.
    if statement.startswith("ROLLBACK TO"):
        return
    # Through SQLAlchemy, so that it recognizes a lost connection and raises its usual errors.
    _told(connection.info).update(
        lambda own: connection.exec_driver_sql(own, execution_options=_OWN)
    )
    local = connection.get_transaction()
    if local and not getattr(connection.connection.dbapi_connection, "autocommit", False):
        note_if_write(statement, local, lambda: local.is_active)
