"""Counts the round trips to the database that each of the shop's requests takes.

Run it under clients/testing/with-proxy, with the packages of clients/python/tests/requirements.txt.
"""

import argparse
import os
import re
import secrets
import socket
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from urllib.parse import urlsplit

SETUPS = ("held", "at", "mariadb", "direct-postgres", "direct-mariadb")
WORKLOADS = ("get", "post", "post_other_table", "post_other_rows", "post_xid")
SERVICE = (sys.executable, str(Path(__file__).with_name("service.py")))
REQUESTS = 12
QUIET_SECONDS = 0.06
PINGS = (b"S\x00\x00\x00\x04", b"\x01\x00\x00\x00\x0e")
"""Those of PostgreSQL and of MySQL."""

Trip = tuple[int, bytearray]
"""The number of a connection, and what its client has sent."""


class Relay:
    """Records round trips. One begins whenever a client sends after its server has sent."""

    def __init__(self, url: str) -> None:
        self.trips: list[Trip] = []
        self._last_traffic = 0.0
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.url = at_port(url, self._listener.getsockname()[1])
        threading.Thread(target=self._accept, args=[urlsplit(url).port], daemon=True).start()

    def wait_until_quiet(self) -> None:
        time.sleep(QUIET_SECONDS)
        while time.monotonic() < self._last_traffic + QUIET_SECONDS:
            time.sleep(0.01)

    def _accept(self, port: int) -> None:
        for number in range(sys.maxsize):
            client, _ = self._listener.accept()
            server = socket.create_connection(("127.0.0.1", port))
            unanswered: list[Trip] = []
            for ends in (client, server, number), (server, client, None):
                threading.Thread(target=self._copy, args=[*ends, unanswered], daemon=True).start()

    def _copy(
        self, source: socket.socket, sink: socket.socket, number: int | None, unanswered: list[Trip]
    ) -> None:
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with suppress(OSError):
            while data := source.recv(65536):
                self._last_traffic = time.monotonic()
                if number is None:
                    unanswered.clear()
                elif current := unanswered[:]:
                    current[0][1].extend(data)
                else:
                    self.trips.append(trip := (number, bytearray(data)))
                    unanswered.append(trip)
                sink.sendall(data)
            sink.shutdown(socket.SHUT_WR)


def at_port(url: str, port: int) -> str:
    return re.sub(r":\d+/", f":{port}/", url)


def run(*command: str) -> None:
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


def create_database(setup: str) -> str:
    name = f"trips_{secrets.token_hex(4)}"
    create = f"CREATE DATABASE {name}"
    if setup.endswith("mariadb"):
        url = os.environ["ACCEDE_TEST_MYSQL_DIRECT_URL"]
        login = ["--host=127.0.0.1", f"--port={urlsplit(url).port}", "--user=root"]
        run("mariadb", "--no-defaults", *login, "--execute", f"{create} CHARACTER SET utf8mb4")
    else:
        url = os.environ["ACCEDE_TEST_DIRECT_URL"]
        run("psql", "--no-psqlrc", url, "--command", create)
    url = f"{url.rpartition('/')[0]}/{name}"
    run(*SERVICE, "create", url)
    return url


@contextmanager
def proxy(url: str, mode: str) -> Iterator[str]:
    """Gives the URL of a new proxy in front of `url`."""
    accede = os.environ["ACCEDE_TEST_DAEMON"]
    run(accede, "schema", "create", url)
    if mode == "at" and url.startswith("postgres"):
        run(accede, "schema", "capture", url)
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    command = [accede, "proxy", url, "--mode", mode, "--listen", f"127.0.0.1:{port}"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        try:
            while not is_listening(port):
                assert process.poll() is None, "the proxy has exited"
                time.sleep(0.05)
            yield at_port(url, port)
        finally:
            process.terminate()


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class Shop:
    """A running shop, whose database is behind the relay."""

    def __init__(self, service: subprocess.Popen[str], relay: Relay) -> None:
        self._service, self._relay = service, relay

    def fewest_trips(self, workload: str, requests: int, enough: int = 0) -> list[Trip]:
        """Returns the trips of the cheapest request, and stops at one with only `enough`.

        The proxy's periodic work adds trips to some requests, but not to all.
        """
        self._tell(workload)
        fewest = self._request(workload)
        for _ in range(requests - 1):
            if len(fewest) > enough:
                fewest = min(fewest, self._request(workload), key=len)
        self._tell("end")
        return fewest

    def _request(self, workload: str) -> list[Trip]:
        before = len(self._relay.trips)
        self._tell("0")
        # Phase two may follow the commit's response.
        if workload == "post_xid":
            self._relay.wait_until_quiet()
        trips = self._relay.trips[before:]
        # The proxy pings a connection of its own when it returns it to the pool. A timer decides
        # when, so a slow machine would see more of these pings.
        session = statistics.mode(connection for connection, _ in trips)
        return [trip for trip in trips if trip[0] == session or trip[1] not in PINGS]

    def _tell(self, line: str) -> None:
        assert self._service.stdin
        assert self._service.stdout
        print(line, file=self._service.stdin, flush=True)
        assert self._service.stdout.readline(), "the service has exited"


@contextmanager
def start_shop(setup: str) -> Iterator[Shop]:
    relay = Relay(create_database(setup))
    with ExitStack() as stack:
        if setup.startswith("direct"):
            command = [*SERVICE, "direct", relay.url]
        else:
            mode = "held" if setup == "held" else "at"
            command = [*SERVICE, "proxied", stack.enter_context(proxy(relay.url, mode))]
        pipe = subprocess.PIPE
        with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True) as service:
            yield Shop(service, relay)


def describe(trips: list[Trip], width: int = 200) -> str:
    """Shows the readable parts of each trip, and its connection. A long text loses its middle."""
    lines = []
    for number, (connection, data) in enumerate(trips, 1):
        text = " ".join(b" ".join(re.findall(rb"[ -~]{2,}", data)).decode().split())
        if len(text) > width:
            text = f"{text[: width // 2]} … {text[-width // 2 :]}"
        lines.append(f"{number:3} [{connection}] {text or '(no text, as in a ping)'}")
    return "\n".join(lines)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--setup", nargs="+", choices=SETUPS, default=SETUPS)
    parser.add_argument("--workload", nargs="+", choices=WORKLOADS, default=WORKLOADS)
    parser.add_argument("--show", type=int, metavar="WIDTH", help="print each trip's statements")
    options = parser.parse_args()
    counts: dict[str, list[int]] = {workload: [] for workload in options.workload}
    for setup in options.setup:
        with start_shop(setup) as shop:
            for workload in options.workload:
                trips = shop.fewest_trips(workload, REQUESTS)
                counts[workload].append(len(trips))
                if options.show:
                    print(f"{setup}, {workload}:\n{describe(trips, options.show)}\n")
    for name, row in {"": options.setup, **counts}.items():
        print(f"{name:16}", *(f"{cell:>16}" for cell in row))


if __name__ == "__main__":
    main()
