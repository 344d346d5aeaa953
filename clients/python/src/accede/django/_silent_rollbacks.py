"""Keeps `atomic()` from hiding that an error has rolled back its writes."""

import functools
from typing import Any
from weakref import WeakSet

from django.db import Error, transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from .._context.scope import current_scope
from .._databases.connection import State, link_of
from .._databases.mysql.link import MySqlLink

_HIDDEN = (
    "a database error was caught inside atomic(), which then rolled back its writes without "
    "raising; catch it outside an inner atomic(), or a conflict outside the outermost one"
)
_DROPPED = (
    "an error was caught inside atomic(), which then rolled back its writes without raising; "
    "catch it outside the block"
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
        if is_silent and scope.xid and (reason := _reason_to_roll_back(connection, scope.xid)):
            scope.roll_back_only(reason)
        try:
            return leave(block, kind, *error)
        finally:
            if not (connection.in_atomic_block and connection.needs_rollback):
                _on_purpose.discard(connection)

    block_class.__exit__ = checked_leave
    connection_class.set_rollback = noted_set_rollback


def _reason_to_roll_back(connection: Any, xid: str) -> str | None:
    """Why the global transaction must not commit without the writes of this local one."""
    link = link_of(connection.connection)
    if not (link and link.local and link.local.joined == xid):
        return None
    is_on_purpose = connection in _on_purpose
    if isinstance(link, MySqlLink):
        has_failed = link.local.has_just_failed and not is_on_purpose
        if link.has_lost_writes() or (has_failed and link.local.may_have_open_write()):
            return _HIDDEN
    elif link.state() is State.FAILED and not is_on_purpose:
        return _HIDDEN if _commit_fails(connection) else None
    # save() also marks the block for a rollback if it fails before it reaches the database.
    if not is_on_purpose and link.local.may_have_open_write():
        return _DROPPED
    return None


def _commit_fails(connection: Any) -> bool:
    # This COMMIT can only roll back, and the proxy makes it fail if that loses writes.
    try:
        connection._commit()
    except Error:
        return True
    return False
