"""The databases that this process has hooked, of which a key's result needs one."""

import gc
import threading
import weakref
from collections.abc import Callable
from typing import Any

_changing = threading.Lock()
_noted: list[Callable[[], Any]] = []
_has_hooked = False

discoveries: set[Callable[[], None]] = set()
"""Frameworks add what notes a database that must first be asked whether it is a proxy."""


def note_database(database: object) -> None:
    """Notes an engine, a pool or a Django alias."""
    note_connection()
    with _changing:
        if not is_noted(database):
            _noted[:] = [*(it for it in _noted if it() is not None), _reference(database)]


def note_connection() -> None:
    """Notes that the process has a database, though this one cannot be the default."""
    global _has_hooked
    _has_hooked = True


def has_hooked() -> bool:
    for discover in list(discoveries):
        discover()
    return _has_hooked


def is_noted(database: object) -> bool:
    return any(it() is database for it in list(_noted))


def only_database() -> object | None:
    if len(_usable()) > 1:
        # An engine that is no longer used lives on in its own cycles.
        gc.collect()
    usable = _usable()
    return usable[0] if len(usable) == 1 else None


def _usable() -> list[object]:
    alive = (database for it in list(_noted) if (database := it()) is not None)
    # psycopg's and asyncpg's pools both have this field.
    return [database for database in alive if not getattr(database, "_closed", False)]


def _reference(database: object) -> Callable[[], Any]:
    try:
        return weakref.ref(database)
    except TypeError:
        return lambda: database
