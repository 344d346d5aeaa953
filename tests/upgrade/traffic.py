"""Sends requests without a pause, and remembers what the databases must contain."""

import itertools
import json
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import web
from processes import until

# Each has a client and a row of its own. Without a mark, a write to an undecided row would make
# its rollback stuck, in the release too.
ROUTES = ("ordinary", "job", "order", "decline")


class Traffic:
    """Each request writes to both databases, through two different replicas."""

    def __init__(self) -> None:
        self.replicas: dict[str, str] = {}
        """The URLs of the replicas that are in service, by their names."""
        self.proxies: dict[str, str] = {}
        """The URL of each database's current proxy."""
        self.acknowledged: dict[str, list[str]] = {route: [] for route in ROUTES}
        """The ids that must be in both databases. No other may be."""
        self._lock = threading.Lock()
        self._ended: Counter[str] = Counter()
        self._failures: list[str] = []
        self._is_coordinator_down = False
        self._stopping = threading.Event()

    @contextmanager
    def flowing(self) -> Iterator[None]:
        with ExitStack() as exits:
            for route in ROUTES:
                client = threading.Thread(target=self._run_client, args=[route])
                client.start()
                exits.callback(client.join)
            exits.callback(self._stopping.set)
            yield
        assert not self._failures, self._failures

    @contextmanager
    def coordinator_down(self) -> Iterator[None]:
        """Meanwhile, a global transaction may roll back. An ordinary write still must not fail."""
        self._is_coordinator_down = True
        yield
        self.drain()
        self._is_coordinator_down = False

    def drain(self) -> None:
        """Waits until the requests that may have seen an earlier address have ended."""
        self.wait(1)

    def wait(self, requests: int = 12) -> None:
        """Waits for this many requests of each kind. The default covers every path."""
        with self._lock:
            goal = self._ended + Counter(dict.fromkeys(ROUTES, requests))
        until("traffic", lambda: bool(self._failures) or self._ended >= goal, 120)
        assert not self._failures, self._failures

    def _run_client(self, route: str) -> None:
        for number in itertools.count():
            if self._stopping.is_set() or self._failures:
                return
            try:
                self._send(route, number)
            except Exception as error:
                self._failures.append(f"{route}-{number}: {error!r}")
            with self._lock:
                self._ended[route] += 1

    def _send(self, route: str, number: int) -> None:
        pairs = list(itertools.permutations(self.replicas.copy().values(), 2))
        paths = list(itertools.product(pairs, itertools.permutations(self.proxies.values())))
        (caller, callee), (database, other_database) = paths[number % len(paths)]
        request = {
            "id": f"{route}-{number}",
            "counter": route,
            "callee": callee,
            "database": database,
            "other_database": other_database,
        }
        response = web.post(f"{caller}/{route}", json.dumps(request).encode())
        error = response.body.decode()
        if response.status == 200:
            self.acknowledged[route].append(request["id"])
        elif not self._is_expected(route, error):
            raise RuntimeError(f"{error} in {request}")

    def _is_expected(self, route: str, error: str) -> bool:
        if route in ("order", "decline") and self._is_coordinator_down:
            return not error.startswith("OutcomeUnknownError")
        return route == "decline" and error.startswith("DeclinedError")
