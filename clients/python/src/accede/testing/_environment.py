"""`Environment`: `accede dev`, with this process pointed at it."""

import asyncio
import os
import secrets
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from datetime import timedelta
from unittest import mock

from .._actions.registry import Actions
from .._context.scope import log
from .._context.waiting import in_thread, seconds
from .._coordinator.client import default_coordinator
from .._errors import UsageError
from .._transactions import keys
from .._transactions.blocks import local
from .._transactions.transaction import transaction
from ._action_server import ActionServer
from ._dev import Dev

URL_VARIABLE = "ACCEDE_TEST_DATABASE_URL"
_SECONDS_BETWEEN_TESTS = 2

running: list[Environment] = []


def current() -> Environment:
    """Returns the environment that the test runner has started."""
    if not running:
        raise UsageError(
            "no test environment is running; use the fixture accede_env, or set TEST_RUNNER to "
            "accede.django.testing.Runner"
        )
    return running[-1]


class _RollBackError(Exception):
    pass


class Environment:
    """A coordinator and a proxy for the length of a `with` block.

    `url` names a database on the server itself, or is a list of them, and defaults to
    ACCEDE_TEST_DATABASE_URL. A missing database is created. `mode` is "at", or on PostgreSQL also
    "held" or "xa".

    Inside the block, this is the default coordinator, and it calls all of the process's `Actions`
    on a port of their own, whatever their URL and secret.
    """

    database_url: str
    """The first database, through the proxy."""
    database_urls: list[str]
    coordinator: str
    secret: str
    """What signs messages. It is WEBHOOK_SECRET if that is set."""

    def __init__(self, url: str | Sequence[str] | None = None, *, mode: str | None = None) -> None:
        if not (url := url or os.environ.get(URL_VARIABLE)):
            raise UsageError(
                f"the tests have no database; set {URL_VARIABLE} to a URL such as "
                "postgres://postgres@127.0.0.1:5432/shop_test"
            )
        self._urls, self._mode = [url] if isinstance(url, str) else url, mode

    def __enter__(self) -> Environment:
        with ExitStack() as ending:
            self._dev = Dev(self._urls, self._mode)
            ending.callback(self._dev.stop)
            addresses = self._dev.addresses
            self.coordinator, self.secret = addresses["coordinator"], addresses["secret"]
            self.database_urls = [database["url"] for database in addresses["databases"]]
            self.database_url = self.database_urls[0]
            self._server = ActionServer(self.secret)
            ending.callback(self._server.stop)
            ending.enter_context(mock.patch.object(Actions, "_override", self._server.endpoint))
            ending.enter_context(mock.patch.object(keys, "salt", secrets.token_hex(8)))
            ending.enter_context(_as_default(self.coordinator))
            running.append(self)
            ending.callback(running.remove, self)
            self._ending = ending.pop_all()
        return self

    def __exit__(self, *error: object) -> None:
        with self._ending:
            self._end_test()

    def settle(self, timeout: float | timedelta = 10) -> None:
        """Waits for all undos, confirms, cancels and messages, or fails with what is left."""
        if self._server.needs_this_thread():
            raise UsageError(
                "waiting here would block the event loop of your actions; use "
                "`await settle_async()` and `async with rolled_back_async()`"
            )
        limit = seconds("the timeout", timeout, 0)
        self._dev.call("/settle", {"timeout_ms": round(limit * 1000)}, limit)

    async def settle_async(self, timeout: float | timedelta = 10) -> None:
        await asyncio.wrap_future(in_thread(lambda: self.settle(timeout)))

    def subscribe(self, topic: str, url: str) -> None:
        """Has the topic's messages delivered to a URL on loopback, until `unsubscribe`."""
        self._dev.call("/subscribe", {"topic": topic, "url": url})

    def unsubscribe(self, topic: str) -> None:
        """Call this before the topic's server stops, or later tests cannot settle."""
        for found in self._dev.call("/accede.v1.Operator/ListSubscriptions", {})["subscriptions"]:
            if found["topic"] == topic:
                request = {"name": found["name"], "by": "a test", "reason": "its server stops"}
                self._dev.call("/accede.v1.Operator/RemoveSubscription", request)

    @contextmanager
    def rolled_back(self) -> Iterator[str]:
        """Runs a block in a transaction that rolls back, and fails if any table has changed."""
        before = self._snapshot()
        with suppress(_RollBackError), local(), transaction("rolled-back") as xid:
            yield xid
            raise _RollBackError("the test requested it")
        _compare(before, self._snapshot())

    @asynccontextmanager
    async def rolled_back_async(self) -> AsyncIterator[str]:
        before = await asyncio.wrap_future(in_thread(self._snapshot))
        with suppress(_RollBackError):
            async with local(), transaction("rolled-back") as xid:
                yield xid
                raise _RollBackError("the test requested it")
        _compare(before, await asyncio.wrap_future(in_thread(self._snapshot)))

    def forget_keys(self) -> None:
        """Makes this process's idempotency keys new again. The runners call it after each test."""
        keys.salt = secrets.token_hex(8)

    def _end_test(self) -> None:
        """Keeps a test's late cancels and messages, and its keys, out of the next one."""
        self.forget_keys()
        try:
            self.settle(_SECONDS_BETWEEN_TESTS)
        except (AssertionError, UsageError) as error:
            log.warning("a test has left work behind: %s", error)

    def _snapshot(self) -> dict[str, str]:
        self.settle()
        return dict(self._dev.call("/snapshot", {})["tables"])


def _compare(before: dict[str, str], after: dict[str, str]) -> None:
    if changed := sorted({table for table, _ in before.items() ^ after.items()}):
        raise AssertionError(
            f"a write to {', '.join(changed)} has survived the rollback; look for a connection "
            "that is not hooked, a call without the XID, accede.local, or an incomplete cancel"
        )


@contextmanager
def _as_default(coordinator: str) -> Iterator[None]:
    """Through the environment, so that the processes that a test starts use it too."""
    names = ["ACCEDE_COORDINATOR", *(it for it in os.environ if it.startswith("ACCEDE_CLIENT_"))]
    saved = {name: os.environ.pop(name) for name in names if name in os.environ}
    os.environ["ACCEDE_COORDINATOR"] = coordinator
    default_coordinator.cache_clear()
    try:
        yield
    finally:
        os.environ.pop("ACCEDE_COORDINATOR", None)
        os.environ.update(saved)
        default_coordinator.cache_clear()
