"""Keeps `atomic()` from hiding that a database error has rolled back its writes."""

from __future__ import annotations

import functools
from typing import Any

from django.db import Error, transaction

from .._connection import State, link_of
from .._context import current_scope
from .._mysql_link import MySqlLink

_HIDDEN = (
    "a database error was caught inside atomic(), which then rolled back its writes without "
    "raising; catch it outside an inner atomic(), or a conflict outside the outermost one"
)


@functools.cache
def notice_silent_rollbacks() -> None:
    block_class: Any = transaction.Atomic
    leave = block_class.__exit__

    @functools.wraps(leave)
    def checked_leave(block: transaction.Atomic, kind: object, *error: object) -> Any:
        connection, scope = transaction.get_connection(block.using), current_scope()
        is_silent = kind is None and connection.needs_rollback and not connection.savepoint_ids
        if is_silent and scope.xid and _loses_writes(connection, scope.xid):
            scope.roll_back_only(_HIDDEN)
        return leave(block, kind, *error)

    block_class.__exit__ = checked_leave


def _loses_writes(connection: Any, xid: str) -> bool:
    """Whether the local transaction has written, and then met an error."""
    link = link_of(connection.connection)
    if not (link and link.local and link.local.joined == xid):
        return False
    if isinstance(link, MySqlLink):
        has_failed = link.local.has_just_failed
        return link.has_lost_writes() or (has_failed and link.local.may_have_open_write())
    if link.state() is not State.FAILED:
        return False
    # This COMMIT can only roll back, and the proxy makes it fail if that loses writes.
    try:
        connection._commit()
    except Error:
        return True
    return False
