"""Runs the package's own statements through SQLAlchemy."""

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import replace
from typing import Any

from sqlalchemy import Connection, Engine, text
from sqlalchemy.orm import Session, scoped_session

from ..sql import Sql, Statement
from .sessions import is_hooked


def is_async(target: Any) -> bool:
    # By module, because importing SQLAlchemy's asyncio needs greenlet.
    return any(".ext.asyncio" in base.__module__ for base in type(target).__mro__)


def is_database(target: Any) -> bool:
    # An AsyncConnection has a `sync_engine` too.
    if hasattr(target, "sync_connection"):
        return False
    engine = getattr(target, "sync_engine", target)
    return isinstance(engine, Engine) and is_hooked(engine.dialect)


def connection(target: Any) -> Sql | None:
    if isinstance(target, (Session, scoped_session)):
        target = target.connection()
    return _sql(target) if isinstance(target, Connection) else None


@contextmanager
def begin(database: Engine) -> Iterator[Sql]:
    with database.begin() as local:
        yield _sql(local)


@asynccontextmanager
async def begin_async(database: Any) -> AsyncIterator[Sql]:
    async with database.begin() as local:
        sql = await local.run_sync(_sql)
        yield replace(sql, send=lambda statement: local.run_sync(lambda _: sql.send(statement)))


def autocommits(connection: Connection) -> bool:
    driver: Any = connection.connection.driver_connection
    if hasattr(driver, "get_autocommit"):
        return bool(driver.get_autocommit())
    is_set = getattr(connection.connection.dbapi_connection, "autocommit", None) is True
    if connection.dialect.name == "sqlite":
        return (is_set or driver.isolation_level is None) and not driver.in_transaction
    return is_set


def _sql(local: Connection) -> Sql:
    def send(statement: Statement) -> Any:
        result = local.execute(text(statement.render(":{name}")), statement.parameters)
        return result.scalar() if result.returns_rows else None

    transaction = local.get_transaction() or local.begin()
    driver = local.connection.driver_connection
    return Sql(local.dialect.name, driver, autocommits(local), send, lambda: transaction.is_active)
