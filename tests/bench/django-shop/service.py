"""Runs the shop, and sends it requests from within the same process.

  service.py create URL    creates and fills the tables
  service.py direct URL    runs the shop without Accede's package
  service.py proxied URL   runs it with the package; needs ACCEDE_COORDINATOR

A running shop answers each line of its input with the number of requests that it has sent:

  WORKLOAD   begins that workload, and warms it up
  SECONDS    repeats the workload's request for so long, and at least once
  end        ends the workload
"""

import random
import secrets
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any
from urllib.parse import urlsplit

import django
from django.conf import settings
from django.core.handlers.wsgi import WSGIHandler
from django.test import RequestFactory

import accede

WARM_UP_REQUESTS = 5


def configure(url: str, has_package: bool) -> None:
    """Applies the recipe in docs/guides/existing-service.md."""
    parts = urlsplit(url)
    database = {
        "ENGINE": "django.db.backends." + ("mysql" if parts.scheme == "mysql" else "postgresql"),
        "HOST": parts.hostname,
        "PORT": parts.port,
        "USER": parts.username,
        "PASSWORD": parts.password or "",
        "NAME": parts.path[1:],
        "CONN_MAX_AGE": 600,
        "CONN_HEALTH_CHECKS": True,
    }
    settings.configure(
        ALLOWED_HOSTS=["*"],
        DATABASES={"default": database},
        DEBUG_PROPAGATE_EXCEPTIONS=True,
        DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
        INSTALLED_APPS=["accede.django"] if has_package else [],
        MIDDLEWARE=["accede.django.XidMiddleware"] if has_package else [],
        ROOT_URLCONF="shop",
    )
    django.setup()


class Caller:
    def __init__(self, rows: int, coordinator: accede.Coordinator | None) -> None:
        self._rows, self._coordinator = rows, coordinator
        self._application = WSGIHandler()

    @contextmanager
    def workload(self, name: str) -> Iterator[Callable[[], None]]:
        """Gives the function that sends one request."""
        last_rows = f"/customers/{self._rows}/products/{self._rows}"
        undecided = {"post_other_table": "/subscribers", "post_other_rows": last_rows}
        if name == "get":
            yield lambda: self._send("GET", self._page())
        elif name == "post":
            yield self._post
        elif name == "post_xid":
            yield self._post_under_xid
        else:
            with self._transaction() as headers:
                self._send("POST", undecided[name], headers)
                yield self._post

    def _page(self) -> str:
        """Never names the last customer or product, whose rows may be undecided."""
        customer, product = (random.randrange(1, self._rows) for _ in range(2))
        return f"/customers/{customer}/products/{product}"

    def _post(self) -> None:
        self._send("POST", self._page())

    def _post_under_xid(self) -> None:
        with self._transaction() as headers:
            self._send("POST", self._page(), headers)

    @contextmanager
    def _transaction(self) -> Iterator[dict[str, str]]:
        """Gives the headers of a call in a global transaction, which commits at the block's end."""
        if self._coordinator is None:
            yield {}
            return
        xid = self._coordinator.begin("shop", timeout=300)
        with accede.use_xid(xid):
            headers = accede.outgoing_headers()
        yield {**headers, "x-accede-call": secrets.token_hex(8)}
        self._coordinator.commit(xid)

    def _send(self, method: str, path: str, headers: dict[str, str] | None = None) -> None:
        # Django's test client would skip the connection's health check.
        request = RequestFactory().generic(method, path, headers=headers)
        response: Any = self._application(request.environ, lambda *_: lambda _: None)
        response.close()
        if response.status_code != 200:
            sys.exit(f"{method} {path} got {response.status_code}: {response.content.decode()}")


def repeat(send: Callable[[], None], seconds: float) -> int:
    deadline, count = time.monotonic() + seconds, 0
    while count == 0 or time.monotonic() < deadline:
        send()
        count += 1
    return count


def serve(caller: Caller) -> None:
    lines = map(str.strip, sys.stdin)
    for name in lines:
        with caller.workload(name) as send:
            for _ in range(WARM_UP_REQUESTS):
                send()
            print(WARM_UP_REQUESTS, flush=True)
            for seconds in iter(lambda: next(lines, "end"), "end"):
                print(repeat(send, float(seconds)), flush=True)
        print(0, flush=True)


def main(command: str, url: str) -> None:
    has_package = command == "proxied"
    configure(url, has_package)
    # Models can only be defined once Django is configured.
    import shop

    if command == "create":
        shop.create_tables()
    else:
        serve(Caller(shop.ROWS, accede.Coordinator() if has_package else None))


if __name__ == "__main__":
    main(*sys.argv[1:])
