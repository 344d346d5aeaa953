"""Runs the package's own statements through the drivers for MySQL."""

import importlib
from typing import Any

from ..connection import links
from ..errors import mysql_package
from ..sql import Sql, Statement
from .link import MySqlLink


def is_async(target: Any) -> bool:
    return mysql_package(target) in ("aiomysql", "asyncmy")


def is_database(target: Any) -> bool:
    return False


def connection(target: Any) -> Sql | None:
    if not hasattr(target, "get_autocommit"):
        return None
    # The connection's own class of cursors may give other rows.
    plain = importlib.import_module(f"{mysql_package(target)}.cursors").Cursor

    def send(statement: Statement) -> Any:
        with target.cursor(plain) as cursor:
            cursor.execute(statement.render("%({name})s"), statement.parameters)
            row = cursor.fetchone() if statement.returns_rows else None
            return row and row[0]

    async def send_async(statement: Statement) -> Any:
        async with target.cursor(plain) as cursor:
            await cursor.execute(statement.render("%({name})s"), statement.parameters)
            row = await cursor.fetchone() if statement.returns_rows else None
            return row and row[0]

    link = links.get(target)
    autocommits = link.autocommits() if isinstance(link, MySqlLink) else target.get_autocommit()
    return Sql("mysql", target, autocommits, send_async if is_async(target) else send)
