"""Runs the package's own statements through asyncpg."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from asyncpg import Connection

from ..registry import is_noted
from ..sql import Sql, Statement

is_database = is_noted


def is_async(target: Any) -> bool:
    return True


def connection(target: Any) -> Sql | None:
    return _sql(target) if isinstance(target, Connection) else None


@asynccontextmanager
async def begin_async(database: Any) -> AsyncIterator[Sql]:
    async with database.acquire() as local, local.transaction():
        yield _sql(local)


def _sql(local: Any) -> Sql:
    def send(statement: Statement) -> Any:
        return local.fetchval(statement.render("${number}"), *statement.parameters.values())

    # A pool hands out proxies.
    return Sql("postgresql", getattr(local, "_con", local), not local.is_in_transaction(), send)
