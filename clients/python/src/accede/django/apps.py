"""Hooks Django's connections in every process: servers, management commands and task workers."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any
from weakref import WeakKeyDictionary

from django.apps import AppConfig
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.signals import connection_created

from .._connection import Told, execute, note_if_write

# By the driver's connection: with a pool, it passes from one of Django's wrappers to another.
_told: WeakKeyDictionary[object, Told] = WeakKeyDictionary()


class AccedeConfig(AppConfig):
    name = "accede.django"
    label = "accede"

    def ready(self) -> None:
        for alias in _listed_aliases() or ():
            if alias not in connections or connections[alias].vendor != "postgresql":
                raise ImproperlyConfigured(
                    f"ACCEDE_DATABASES names {alias!r}, which is not a PostgreSQL database in "
                    "DATABASES; set it to a list of the aliases that connect to accede proxy"
                )
        connection_created.connect(_hook)
        # An app that was loaded earlier may have connected already.
        for connection in connections.all(initialized_only=True):
            _hook(connection)


def _listed_aliases() -> list[str] | None:
    return getattr(settings, "ACCEDE_DATABASES", None)


def _hook(connection: BaseDatabaseWrapper, **signal: object) -> None:
    listed = _listed_aliases()
    wanted = connection.vendor == "postgresql" if listed is None else connection.alias in listed
    if not wanted or _around_statement in connection.execute_wrappers:
        return
    # First in the list, because an enclosing `execute_wrapper` block pops the last one at its end.
    connection.execute_wrappers.insert(0, _around_statement)
    create_cursor = connection.create_cursor

    # `copy`, `stream` and `callproc` bypass the execute wrappers.
    def create_cursor_under_xid(name: str | None = None) -> Any:
        _tell(connection)
        return create_cursor(name)

    connection.create_cursor = create_cursor_under_xid  # type: ignore[method-assign]


def _tell(connection: BaseDatabaseWrapper) -> Told:
    driver = connection.connection
    told = _told.setdefault(driver, Told())
    with connection.wrap_database_errors:
        told.update(lambda statement: execute(driver, statement))
    return told


def _around_statement(
    run: Callable[..., Any], statement: str, parameters: Any, many: bool, context: dict[str, Any]
) -> Any:
    connection = context["connection"]
    if connection.connection is not None:
        told = _tell(connection)
        if connection.in_atomic_block:
            xid = told.xid
            # Under another XID, the connection has moved on to other work.
            note_if_write(statement, told, lambda: connection.in_atomic_block and told.xid == xid)
    return run(statement, parameters, many, context)
