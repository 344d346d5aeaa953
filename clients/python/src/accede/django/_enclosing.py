"""Finds the local transactions that Django has bound to the caller's thread."""

import weakref
from collections.abc import Callable
from typing import Any

from django.db import connections

from .._context.enclosing import note_local_transaction
from .._context.work import Work
from .._databases.connection import link_of


def has_written_before(moment: int) -> bool:
    """Whether one that began before this `tick` is still open, and has written."""
    drivers = [it.connection for it in connections.all(initialized_only=True)]
    hooked = [link.local for link in map(link_of, drivers) if link]
    return any(local and local.began < moment and local.may_have_open_write() for local in hooked)


def check_for_test_case(connection: Any) -> Callable[[], bool]:
    # Weak, or the check would keep its own connection alive.
    wrapper = weakref.ref(connection)
    return lambda: any(it._from_testcase for it in getattr(wrapper(), "atomic_blocks", ()))


def watch_atomic(connection: Any) -> None:
    """An atomic() sends nothing before its first statement, but it turns autocommit off."""
    if "set_autocommit" in vars(connection):
        return
    set_autocommit, block = connection.set_autocommit, Work()

    def watched(autocommit: bool, *args: Any, **kwargs: Any) -> None:
        nonlocal block
        set_autocommit(autocommit, *args, **kwargs)
        block.has_ended = True
        if not autocommit and connection.settings_dict["AUTOCOMMIT"]:
            block = Work()
            note_local_transaction(block, is_open)

    def is_open(it: Work) -> bool:
        return not it.has_ended and connection.in_atomic_block

    connection.set_autocommit = watched
