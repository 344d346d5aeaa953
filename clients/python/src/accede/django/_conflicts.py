"""Keeps `atomic()` from hiding that a conflict on MySQL has rolled back its writes."""

from __future__ import annotations

import functools
from typing import Any

from django.db import transaction

from .._connection import link_of
from .._context import current_scope
from .._mysql_link import MySqlLink

_HIDDEN = (
    "a conflict had rolled back all of an atomic() block that ended without an error; on MySQL, "
    "catch a conflict only outside the outermost block, or use accede.retry there"
)


@functools.cache
def notice_hidden_conflicts() -> None:
    """The savepoint of an inner block is lost too, and Django then rolls back without a word."""
    block_class: Any = transaction.Atomic
    leave = block_class.__exit__

    @functools.wraps(leave)
    def checked_leave(block: transaction.Atomic, kind: object, *error: object) -> Any:
        connection, scope = transaction.get_connection(block.using), current_scope()
        if kind is None and scope.xid and connection.needs_rollback:
            link = link_of(connection.connection)
            if isinstance(link, MySqlLink) and link.has_lost_writes():
                scope.roll_back_only(_HIDDEN)
        return leave(block, kind, *error)

    block_class.__exit__ = checked_leave
