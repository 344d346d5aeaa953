"""Which of Django's databases take part in global transactions."""

from __future__ import annotations

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper


def joins(connection: BaseDatabaseWrapper) -> bool:
    listed = getattr(settings, "ACCEDE_DATABASES", None)
    if listed is None:
        return connection.vendor == "postgresql" and not is_outside(connection.alias)
    return connection.alias in listed


def is_outside(alias: str) -> bool:
    """Whether the settings say that this database's writes are meant to survive a rollback."""
    return alias in getattr(settings, "ACCEDE_OUTSIDE_DATABASES", ())


def check_settings() -> None:
    listed = getattr(settings, "ACCEDE_DATABASES", None) or ()
    for alias in listed:
        if alias not in connections or connections[alias].vendor != "postgresql":
            raise ImproperlyConfigured(
                f"ACCEDE_DATABASES names {alias!r}, which is not a PostgreSQL database in "
                "DATABASES; set it to a list of the aliases that connect to accede proxy"
            )
    for alias in getattr(settings, "ACCEDE_OUTSIDE_DATABASES", ()):
        if alias not in connections or alias in listed:
            raise ImproperlyConfigured(
                f"ACCEDE_OUTSIDE_DATABASES names {alias!r}; set it to a list of aliases that are "
                "in DATABASES and not in ACCEDE_DATABASES"
            )
