"""Notices a proxy that cannot be reached, and so cannot report the writes that a program skips."""

import functools
from collections.abc import Hashable, Iterator
from contextlib import contextmanager
from typing import Any

from .._context.scope import current_scope
from .._errors import AccedeError


class Address:
    """Where an engine, a pool or a Django alias connects to."""

    def __init__(self) -> None:
        self.is_direct: bool | None = None
        """Whether it leads to the database itself. Only a connection can tell."""

    def note_failure(self) -> None:
        if (scope := current_scope()).xid and not self.is_direct:
            scope.unreached.add(self)

    @contextmanager
    def connecting(self, psycopg_pool: Any = None) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            if not _is_pool_busy(error, psycopg_pool):
                self.note_failure()
            raise
        # A failed ping must not count once its connection has been replaced.
        current_scope().unreached.discard(self)


def address_of(host: object, port: object, alias: str | None = None) -> Address:
    """Without a host, other options name the server, so only the same alias shares the address."""
    if host:
        return _address((host, str(port or "")))
    return _address(alias) if alias else Address()


@functools.cache
def _address(key: Hashable) -> Address:
    return Address()


def _is_pool_busy(error: Exception, psycopg_pool: Any) -> bool:
    # This pool connects in the background, so its callers only ever see a timeout.
    if psycopg_pool and type(error).__name__ == "PoolTimeout":
        return not psycopg_pool.get_stats().get("connections_errors")
    # By name, because SQLAlchemy has a class of its own.
    return isinstance(error, AccedeError) or type(error).__name__ == "TimeoutError"
