"""Refuses writes under an XID to a database that cannot join, since no rollback would undo them."""

from collections.abc import Callable
from typing import Any

from django.db import NotSupportedError

from .._context.scope import current_xid
from .._coordinator.late_work import learn_decision
from .._databases.connection import is_proxied
from .._databases.sql_text import effects_of, only_reads, writes
from ._aliases import is_outside

# These methods of a cursor bypass the execute wrappers.
_BYPASSES = ("callproc", "executescript", "copy", "copy_expert", "copy_from", "stream")


def refuse_writes(connection: Any) -> None:
    if _around_statement in connection.execute_wrappers:
        return
    # First in the list, because an enclosing `execute_wrapper` block pops the last one at its end.
    connection.execute_wrappers.insert(0, _around_statement)
    prepare_cursor = connection._prepare_cursor

    def prepare_checked_cursor(driver_cursor: Any) -> Any:
        cursor = prepare_cursor(driver_cursor)
        for name in _BYPASSES:
            if method := getattr(cursor, name, None):
                setattr(cursor, name, _checked(connection, method))
        return cursor

    connection._prepare_cursor = prepare_checked_cursor


def _checked(connection: Any, method: Callable[..., Any]) -> Callable[..., Any]:
    def checked(*args: Any, **kwargs: Any) -> Any:
        _check(connection, args[0] if args else None)
        return method(*args, **kwargs)

    return checked


def _around_statement(
    run: Callable[..., Any], statement: str, parameters: Any, many: bool, context: dict[str, Any]
) -> Any:
    _check(context["connection"], statement)
    return run(statement, parameters, many, context)


def _check(connection: Any, statement: object) -> None:
    alias = connection.alias
    # A later connection of the alias may have reached the proxy.
    if not current_xid() or is_outside(alias) or is_proxied(connection.connection):
        return
    if not connection.in_atomic_block:
        learn_decision()
    if not (xid := current_xid()):
        return
    is_mysql = connection.vendor == "mysql"
    if writes(effects_of(statement)) if is_mysql else not only_reads(statement):
        raise NotSupportedError(
            f"the database {alias!r} cannot join the global transaction {xid}, so this statement "
            "would survive a rollback; connect it through accede proxy, write in accede.local "
            "or accede.after_commit, or name the database in ACCEDE_OUTSIDE_DATABASES"
        )
