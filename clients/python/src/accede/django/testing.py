"""Runs Django's tests through a proxy of their own. Set TEST_RUNNER to this module's `Runner`."""

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any
from unittest import TestSuite, mock
from urllib.parse import quote, unquote, urlencode, urlsplit

from django.conf import settings
from django.core.management import CommandError
from django.db import connections
from django.test import TransactionTestCase
from django.test.runner import DiscoverRunner
from django.test.utils import iter_test_cases  # type: ignore[attr-defined]

from .._errors import UsageError
from .._transactions.blocks import job
from ..testing import Environment, current
from ..testing._environment import URL_VARIABLE
from ._aliases import joins, may_join

__all__ = ["Runner", "environment"]

# Django's options that say how to reach the server, and their names in its URL.
_ROUTE_OPTIONS = {
    **{name: name for name in ("sslmode", "sslrootcert", "sslcert", "sslkey")},
    **{name: name.replace("_", "-") for name in ("ssl_mode", "ssl_ca", "ssl_cert", "ssl_key")},
    "unix_socket": "socket",
}
# The scheme, the port and the maintenance database.
_SERVERS = {
    "postgresql": ("postgres", 5432, "/postgres"),
    "mysql": ("mysql", 3306, "/information_schema"),
}


class Runner(DiscoverRunner):
    """Runs the migrations and the tests inside `environment()`, in one process."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        if self.parallel > 1:
            self.log("Ignoring --parallel: the tests share one coordinator.")
            self.parallel = 1

    def run_tests(self, *args: Any, **kwargs: Any) -> int:
        with ExitStack() as ending:
            try:
                ending.enter_context(environment())
            except UsageError as error:
                raise CommandError(error) from None
            return super().run_tests(*args, **kwargs)

    def run_suite(self, suite: TestSuite, **kwargs: Any) -> Any:
        for test in iter_test_cases(suite):
            # Cleanups come before the flush, which must not meet an undo.
            uses_database = isinstance(test, TransactionTestCase)
            test.addCleanup(current()._end_test if uses_database else current().forget_keys)
        return super().run_suite(suite, **kwargs)


@contextmanager
def environment() -> Iterator[Environment]:
    """Starts `accede dev`, and sends the aliases that join transactions through its proxy.

    The server is the one in ACCEDE_TEST_DATABASE_URL, or else each alias's own. The block runs
    as a `job`, so that migrations, fixtures and the tests' own writes are ordinary.
    """
    # Beside PostgreSQL, an alias for MySQL may well be one that connects directly.
    joining = [*filter(joins, connections.all())] or [*filter(may_join, connections.all())]
    if not joining:
        raise UsageError(
            "no alias in DATABASES can join a global transaction; use PostgreSQL, MySQL or MariaDB"
        )
    given = os.environ.get(URL_VARIABLE)
    wanted = [_server_url(connection, given) for connection in joining]
    servers = list(dict.fromkeys(wanted))
    with ExitStack() as ending:
        started = Environment(servers, mode=getattr(settings, "ACCEDE_TEST_MODE", None))
        try:
            ending.enter_context(started)
        except UsageError as error:
            hint = f"If DATABASES names accede proxy, set {URL_VARIABLE} to the database itself."
            raise UsageError(f"{error}\n{hint}") from None
        for connection, server in zip(joining, wanted, strict=True):
            url = started.database_urls[servers.index(server)]
            ending.enter_context(_redirected(connection, url))
        with job():
            yield started


def _server_url(connection: Any, given: str | None) -> str:
    """Names the maintenance database, because `accede dev` would prepare the developer's own."""
    database, (scheme, port, path) = connection.settings_dict, _SERVERS[connection.vendor]
    if given and given.startswith("postgres") == (scheme == "postgres"):
        return urlsplit(given)._replace(path=path).geturl()
    user = ":".join(quote(database[it], safe="") for it in ("USER", "PASSWORD") if database[it])
    host, options = database["HOST"] or "localhost", database["OPTIONS"]
    query = {_ROUTE_OPTIONS[name]: it for name, it in options.items() if name in _ROUTE_OPTIONS}
    if isinstance(files := options.get("ssl"), dict):
        query |= {f"ssl-{name}": files[name] for name in ("ca", "cert", "key") if name in files}
    if scheme == "mysql" and host.startswith("/"):
        host, query["socket"] = "localhost", host
    host = f"[{host}]" if ":" in host else quote(host, safe="")
    address = f"{user}{user and '@'}{host}:{database['PORT'] or port}"
    return f"{scheme}://{address}{path}{'?' if query else ''}{urlencode(query)}"


@contextmanager
def _redirected(connection: Any, url: str) -> Iterator[None]:
    """All threads' connections share the alias's settings."""
    proxy, database = urlsplit(url), connection.settings_dict
    unused = (*_ROUTE_OPTIONS, "ssl", "ssl_verify_cert", "ssl_verify_identity")
    options = {name: it for name, it in database["OPTIONS"].items() if name not in unused}
    changes = {"HOST": proxy.hostname, "PORT": proxy.port, "OPTIONS": options}
    if proxy.username:
        changes |= {"USER": unquote(proxy.username), "PASSWORD": unquote(proxy.password or "")}
    _disconnect(connection)
    with mock.patch.dict(database, changes):
        try:
            yield
        finally:
            _disconnect(connection)


def _disconnect(connection: Any) -> None:
    connection.close()
    # Only PostgreSQL has pools.
    if hasattr(connection, "close_pool"):
        connection.close_pool()
