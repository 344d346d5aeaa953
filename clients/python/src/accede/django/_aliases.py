"""Which of Django's databases take part in global transactions."""

import functools
from contextlib import closing

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from .._context.waiting import in_thread
from .._databases.connection import is_proxied

VENDORS = ("postgresql", "mysql")


def joins(connection: BaseDatabaseWrapper) -> bool:
    """Whether the settings say so. Many aliases for MySQL connect directly, so it takes a list."""
    listed = getattr(settings, "ACCEDE_DATABASES", None)
    if listed is None:
        return connection.vendor == "postgresql" and not is_outside(connection.alias)
    return connection.alias in listed


def may_join(connection: BaseDatabaseWrapper) -> bool:
    """Whether the alias joins if its connection turns out to reach the proxy."""
    is_open = getattr(settings, "ACCEDE_DATABASES", None) is None
    return is_open and connection.vendor == "mysql" and not is_outside(connection.alias)


def reaches_proxy(alias: str) -> bool:
    """For an alias that may join. Each address is asked once, on a connection of its own."""
    database = connections.settings[alias]
    return _reaches_proxy(alias, (database["HOST"], database["PORT"]))


@functools.cache
def _reaches_proxy(alias: str, address: object) -> bool:
    def ask() -> bool:
        with closing(connections.create_connection(alias)) as own:
            own.ensure_connection()
            return is_proxied(own.connection)

    # Django refuses to connect on an event loop.
    return in_thread(ask).result()


def is_outside(alias: str) -> bool:
    """Whether the settings say that this database's writes are meant to survive a rollback."""
    return alias in getattr(settings, "ACCEDE_OUTSIDE_DATABASES", ())


def check_settings() -> None:
    listed = getattr(settings, "ACCEDE_DATABASES", None) or ()
    for alias in listed:
        if alias not in connections or connections[alias].vendor not in VENDORS:
            raise ImproperlyConfigured(
                f"ACCEDE_DATABASES names {alias!r}, which is not a PostgreSQL or MySQL database in "
                "DATABASES; set it to a list of the aliases that connect to accede proxy"
            )
    for alias in getattr(settings, "ACCEDE_OUTSIDE_DATABASES", ()):
        if alias not in connections or alias in listed:
            raise ImproperlyConfigured(
                f"ACCEDE_OUTSIDE_DATABASES names {alias!r}; set it to a list of aliases that are "
                "in DATABASES and not in ACCEDE_DATABASES"
            )
