"""Runs the package's own statements through psycopg 3."""

import inspect
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any

from psycopg import AsyncConnection, AsyncCursor, Connection, Cursor
from psycopg.pq import TransactionStatus
from psycopg.rows import tuple_row

from ..registry import is_noted
from ..sql import Sql, Statement

is_database = is_noted


def is_async(target: Any) -> bool:
    return inspect.iscoroutinefunction(getattr(target, "close", None))


def connection(target: Any) -> Sql | None:
    return _sql(target) if isinstance(target, (Connection, AsyncConnection)) else None


@contextmanager
def begin(database: Any) -> Iterator[Sql]:
    with database.connection() as local:
        yield _sql(local)


@asynccontextmanager
async def begin_async(database: Any) -> AsyncIterator[Sql]:
    async with database.connection() as local:
        yield _sql(local)


def _sql(local: Any) -> Sql:
    # The connection's own factories may give other placeholders and rows.
    def send(statement: Statement) -> Any:
        with Cursor(local, row_factory=tuple_row) as cursor:
            cursor.execute(statement.render("%({name})s").encode(), statement.parameters)
            row = cursor.fetchone() if statement.returns_rows else None
            return row and row[0]

    async def send_async(statement: Statement) -> Any:
        async with AsyncCursor(local, row_factory=tuple_row) as cursor:
            await cursor.execute(statement.render("%({name})s").encode(), statement.parameters)
            row = await cursor.fetchone() if statement.returns_rows else None
            return row and row[0]

    autocommits = local.autocommit and local.info.transaction_status == TransactionStatus.IDLE
    return Sql("postgresql", local, autocommits, send_async if is_async(local) else send)
