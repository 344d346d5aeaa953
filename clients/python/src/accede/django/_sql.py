"""Runs the package's own statements through Django, and keeps work out of the caller's atomic()."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

from django.db import connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper
from django.utils.connection import ConnectionProxy

from .._databases.sql import Sql, Statement
from ._aliases import joins, may_join, reaches_proxy

# PostgreSQL cannot see a deadlock in which the holder of the row is the same thread.
_LOCK_TIMEOUT = "-c lock_timeout=10s"


def is_async(target: Any) -> bool:
    return False


def is_database(target: Any) -> bool:
    if not isinstance(target, str) or target not in connections:
        return False
    return joins(connections[target]) or (may_join(connections[target]) and reaches_proxy(target))


def connection(target: Any) -> Sql | None:
    if isinstance(target, (ConnectionProxy, BaseDatabaseWrapper)):
        target = target.alias
    return _sql(connections[target]) if isinstance(target, str) else None


@contextmanager
def begin(database: str) -> Iterator[Sql]:
    with outside_atomic(), transaction.atomic(database):
        yield _sql(connections[database])


@contextmanager
def outside_atomic() -> Iterator[None]:
    """Gives the block a second connection for each alias whose local transaction is open.

    Django has one connection per thread, so the block's writes would otherwise share the fate of
    the caller's, as under ATOMIC_REQUESTS. A connection is opened at its first use.
    """
    with ExitStack() as ending:
        for busy in connections.all(initialized_only=True):
            # SQLite has only one writer.
            if busy.in_atomic_block and busy.vendor != "sqlite":
                ending.callback(connections.__setitem__, busy.alias, busy)
                connections[busy.alias] = second = _second(busy)
                ending.callback(second.close)
        yield


def _second(busy: BaseDatabaseWrapper) -> BaseDatabaseWrapper:
    options = dict(busy.settings_dict["OPTIONS"])
    if busy.vendor == "postgresql":
        # Callers that all wait for a second connection would exhaust a pool.
        options.pop("pool", None)
        options["options"] = f"{_LOCK_TIMEOUT} {options.get('options', '')}"
    return type(busy)({**busy.settings_dict, "OPTIONS": options}, busy.alias)


def _sql(local: BaseDatabaseWrapper) -> Sql:
    def send(statement: Statement) -> Any:
        parameters: Any = statement.parameters
        with local.cursor() as cursor:
            cursor.execute(statement.render("%({name})s"), parameters)
            row = cursor.fetchone() if statement.returns_rows else None
            return row and row[0]

    autocommits = local.get_autocommit() and not local.in_atomic_block
    return Sql(local.vendor, local.connection, autocommits, send, lambda: local.in_atomic_block)
