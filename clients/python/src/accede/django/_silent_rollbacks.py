"""Keeps `atomic()` from hiding that a database error has rolled back its writes."""

from __future__ import annotations

import functools
from typing import Any
from weakref import WeakSet

from django.db import Error, transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from .._connection import State, link_of
from .._context import current_scope
from .._mysql_link import MySqlLink

_HIDDEN = (
    "a database error was caught inside atomic(), which then rolled back its writes without "
    "raising; catch it outside an inner atomic(), or a conflict outside the outermost one"
)

_on_purpose: WeakSet[Any] = WeakSet()
"""The connections whose coming rollback the application has asked for."""


@functools.cache
def notice_silent_rollbacks() -> None:
    block_class: Any = transaction.Atomic
    connection_class: Any = BaseDatabaseWrapper
    leave, set_rollback = block_class.__exit__, connection_class.set_rollback

    @functools.wraps(set_rollback)
    def noted_set_rollback(connection: Any, rollback: bool) -> None:
        set_rollback(connection, rollback)
        if rollback:
            _on_purpose.add(connection)
        else:
            _on_purpose.discard(connection)

    @functools.wraps(leave)
    def checked_leave(block: transaction.Atomic, kind: object, *error: object) -> Any:
        connection, scope = transaction.get_connection(block.using), current_scope()
        is_silent = kind is None and connection.needs_rollback and not connection.savepoint_ids
        if is_silent and scope.xid and _loses_writes(connection, scope.xid):
            scope.roll_back_only(_HIDDEN)
        try:
            return leave(block, kind, *error)
        finally:
            if not (connection.in_atomic_block and connection.needs_rollback):
                _on_purpose.discard(connection)

    block_class.__exit__ = checked_leave
    connection_class.set_rollback = noted_set_rollback


def _loses_writes(connection: Any, xid: str) -> bool:
    """Whether the local transaction has written, and then met an error."""
    link = link_of(connection.connection)
    if not (link and link.local and link.local.joined == xid):
        return False
    if isinstance(link, MySqlLink):
        has_failed = link.local.has_just_failed and connection not in _on_purpose
        return link.has_lost_writes() or (has_failed and link.local.may_have_open_write())
    if link.state() is not State.FAILED or connection in _on_purpose:
        return False
    # This COMMIT can only roll back, and the proxy makes it fail if that loses writes.
    try:
        connection._commit()
    except Error:
        return True
    return False
