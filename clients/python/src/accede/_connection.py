"""What the database hooks share: keeping a connection's XID equal to that of the running task."""

from __future__ import annotations

import re
from collections.abc import Callable, Hashable
from typing import Any

from ._context import current_scope, current_xid

_WRITE = re.compile(r"\s*(INSERT|UPDATE|DELETE|MERGE)\b", re.IGNORECASE)


class Told:
    """The XID that the proxy holds for one physical connection."""

    def __init__(self) -> None:
        # Unknown at first: a connection that looks new may come from a pool underneath.
        self.xid: str | None = None

    def update(self, send: Callable[[str], object]) -> None:
        xid = current_xid() or ""
        if xid != self.xid:
            # If `send` is interrupted, the statement may or may not have arrived.
            self.xid = None
            send(f"SET accede.xid = '{xid}'")
            self.xid = xid


def execute(dbapi_connection: Any, statement: str) -> None:
    cursor = dbapi_connection.cursor()
    try:
        cursor.execute(statement)
    finally:
        cursor.close()


def note_if_write(statement: object, writer: Hashable, is_open: Callable[[], bool]) -> None:
    """Keeps the global transaction from committing while this local one is open and has written."""
    scope = current_scope()
    if scope.xid and isinstance(statement, str) and _WRITE.match(statement):
        scope.writers[writer] = is_open
