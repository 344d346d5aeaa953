"""Follows docs/operations/upgrading.md from the last release, while three replicas keep writing.

One database is in AT mode, and the other has held sessions. `play` starts this test.
"""

import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import unittest
from contextlib import ExitStack
from pathlib import Path
from urllib.parse import urlsplit

import web
from processes import Processes, psql, until
from traffic import ROUTES, Traffic

HERE = Path(__file__).resolve().parent
OLD_BINARY, NEW_BINARY = os.environ["ACCEDE_TEST_OLD_DAEMON"], os.environ["ACCEDE_TEST_DAEMON"]
OLD_PACKAGE = Path(os.environ["ACCEDE_TEST_OLD_PACKAGE"])
NEW_PACKAGE = HERE.parents[1] / "clients/python/src"
MODES = ("at", "held")
REPLICAS = ("replica-1", "replica-2", "replica-3")


class System:
    """The processes and databases of a deployment. They stop when `exits` closes."""

    def __init__(self, name: str, variables: dict[str, str], exits: ExitStack) -> None:
        self.traffic = Traffic()
        self._home = Path(exits.enter_context(tempfile.TemporaryDirectory()))
        exits.push(self._show_logs)
        self._processes = Processes(self._home, exits)
        self._address = f"127.0.0.1:{self._processes.port()}"
        self._variables = os.environ | variables | {"ACCEDE_COORDINATOR": f"http://{self._address}"}
        self._settings = ["--listen", self._address, "--data-dir", str(self._home / "log")]
        self._settings += ["--segment-bytes", "8MiB"]
        self._probes: dict[str, str] = {}
        self.databases = {mode: _create_database(f"{name}_{mode}") for mode in MODES}

    def start_release(self, mark: str | None) -> None:
        for mode in MODES:
            self._update_database(OLD_BINARY, mode)
        self._start_coordinator(OLD_BINARY)
        for mode in MODES:
            self._start_proxy(OLD_BINARY, mode)
        for name in REPLICAS:
            self._start_replica(name, OLD_PACKAGE, mark)

    def upgrade_coordinator_and_databases(self) -> None:
        """Steps 1 to 4."""
        self._succeed(NEW_BINARY, "check-config", *self._settings)
        # The check stops at the release's capture, so that database takes steps 3 and 4 first.
        stopped = self._run(NEW_BINARY, "schema", "check", self.databases["at"], "--proxy")
        assert "accede schema capture" in stopped.stderr, stopped
        self._update_database(NEW_BINARY, "at")
        self.traffic.wait()
        for mode, url in self.databases.items():
            self._succeed(NEW_BINARY, "schema", "check", url, "--proxy", "--mode", mode)
        self._succeed(OLD_BINARY, "backup", str(self._home / "backup"))
        with self.traffic.coordinator_down():
            self._processes.stop("coordinator")
            self._start_coordinator(NEW_BINARY)
            self._await_proxies()
        self.traffic.wait()
        self._update_database(NEW_BINARY, "held")
        self.traffic.wait()

    def replace_proxies(self, *flags: str) -> None:
        for mode in MODES:
            former = self._probes[mode]
            self._start_proxy(NEW_BINARY, mode, *flags)
            self.traffic.drain()
            self._processes.stop(_proxy_name(former))
            self.traffic.wait()

    def redeploy(self, mark: str | None) -> None:
        for name in REPLICAS:
            del self.traffic.replicas[name]
            self.traffic.drain()
            self._processes.stop(name)
            self._start_replica(name, NEW_PACKAGE, mark)
            self.traffic.wait()

    def status(self, binary: str = NEW_BINARY) -> tuple[int, set[str]]:
        """The exit code of `accede status --safety`, and the processes that it objects to."""
        expected = {*REPLICAS, *map(_name_of, self.databases.values())}

        def read() -> tuple[int, set[str]] | None:
            done = self._run(binary, "status", "--safety", "--json")
            listed = json.loads(done.stdout)["processes"]
            if not expected <= {process["name"] for process in listed}:
                return None
            return done.returncode, {process["name"] for process in listed if not process["safety"]}

        return until("every process to be listed", read)

    def unmarked_writes(self) -> int:
        texts = (web.send("GET", f"{url}/metrics").body.decode() for url in self._probes.values())
        pattern = r"^accede_proxy_unmarked_writes_total (\d+)"
        return sum(int(re.findall(pattern, text, re.MULTILINE)[0]) for text in texts)

    def await_phase_two(self) -> None:
        def has_ended() -> bool:
            listed = json.loads(self._succeed(NEW_BINARY, "tx", "list", "--json"))
            return all(
                it["status"] in ("committed", "rolled-back") for it in listed["transactions"]
            )

        until("all transactions to end", has_ended)

    def _update_database(self, binary: str, mode: str) -> None:
        self._succeed(binary, "schema", "create", self.databases[mode])
        if mode == "at":
            self._succeed(binary, "schema", "capture", self.databases[mode])

    def _start_coordinator(self, binary: str) -> None:
        command = [binary, "serve", *self._settings]
        self._processes.start("coordinator", command, self._variables, signal.SIGTERM)
        until("the coordinator", lambda: web.get(f"http://{self._address}/readyz") == 200)

    def _start_proxy(self, binary: str, mode: str, *flags: str) -> None:
        address, probes = (f"127.0.0.1:{self._processes.port()}" for _ in range(2))
        command = [binary, "proxy", self.databases[mode], "--mode", mode, *flags]
        command += ["--listen", address, "--http-listen", probes]
        self._probes[mode] = f"http://{probes}"
        name = _proxy_name(self._probes[mode])
        self._processes.start(name, command, self._variables, signal.SIGTERM)
        self._await_proxies()
        url = urlsplit(self.databases[mode])._replace(netloc=f"app:secret@{address}")
        self.traffic.proxies[mode] = url.geturl()

    def _await_proxies(self) -> None:
        urls = self._probes.values()
        until("the proxies", lambda: all(web.get(f"{url}/readyz") == 200 for url in urls))

    def _start_replica(self, name: str, package: Path, mark: str | None) -> None:
        port = self._processes.port()
        command = [sys.executable, str(HERE / "service.py"), str(port), *filter(None, [mark])]
        variables = {"PYTHONPATH": str(package), "OTEL_SERVICE_NAME": name}
        self._processes.start(name, command, self._variables | variables)
        until(name, lambda: web.get(f"http://127.0.0.1:{port}/") == 200)
        self.traffic.replicas[name] = f"http://127.0.0.1:{port}"

    def _run(self, *command: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(command, env=self._variables, capture_output=True, text=True)

    def _succeed(self, *command: str) -> str:
        done = self._run(*command)
        assert done.returncode == 0, done
        return done.stdout

    def _show_logs(self, failure: object, *_: object) -> None:
        for log in sorted(self._home.glob("*.log")) if failure else []:
            lines = log.read_text(errors="replace").splitlines()
            lines = [line for line in lines if not re.search('"POST /|DeclinedError', line)]
            print(f"--- {log.name}", *lines[-15:], sep="\n", file=sys.stderr)


def _create_database(name: str) -> str:
    """Returns its URL for the owner of its tables."""
    server = urlsplit(os.environ["ACCEDE_TEST_DIRECT_URL"])
    psql(server.geturl(), "--command", f"CREATE DATABASE {name} OWNER app")
    url = f"postgres://app:secret@127.0.0.1:{server.port}/{name}"
    tables = f"""
        CREATE TABLE entry (id text PRIMARY KEY);
        CREATE TABLE counter (name text PRIMARY KEY, n integer NOT NULL DEFAULT 0);
        INSERT INTO counter SELECT unnest(ARRAY{list(ROUTES)})"""
    psql(url, "--command", tables)
    return url


def _name_of(database: str) -> str:
    return urlsplit(database).path.removeprefix("/")


def _proxy_name(probes: str) -> str:
    return f"proxy-{urlsplit(probes).port}"


class Upgrade(unittest.TestCase):
    def test_system_without_the_level_keeps_its_writes_behind_the_flag(self) -> None:
        with ExitStack() as exits:
            system = System("unmarked", {}, exits)
            proxies = set(map(_name_of, system.databases.values()))
            system.start_release(mark=None)
            with system.traffic.flowing():
                system.traffic.wait()
                self.assertEqual(system.status(OLD_BINARY), (1, {*proxies, *REPLICAS}))
                system.upgrade_coordinator_and_databases()

                system.replace_proxies("--require-transaction=false")
                self.assertEqual(system.status(), (1, {*proxies, *REPLICAS}))
                self.assertTrue(self.has_unmarked_writers(system))

                system.redeploy(mark=None)
                self.assertEqual(system.status(), (1, proxies))
                self.assertTrue(self.has_unmarked_writers(system), "the worker has no mark yet")

                system.redeploy(mark="job")
                self.assertFalse(self.has_unmarked_writers(system))
                system.replace_proxies()
            self.check_the_result(system)

    def test_system_with_the_level_needs_no_flag(self) -> None:
        with ExitStack() as exits:
            # The new processes still get both variables.
            system = System("marked", {"ACCEDE_SAFETY": "1", "ACCEDE_CHECKS": "all"}, exits)
            system.start_release(mark="local")
            with system.traffic.flowing():
                system.traffic.wait()
                self.assertEqual(system.status(OLD_BINARY), (0, set()))
                system.upgrade_coordinator_and_databases()

                system.replace_proxies()
                self.assertEqual(system.status(), (0, set()))
                system.redeploy(mark="local")
            self.check_the_result(system)

    def has_unmarked_writers(self, system: System) -> bool:
        before = system.unmarked_writes()
        system.traffic.wait()
        return system.unmarked_writes() > before

    def check_the_result(self, system: System) -> None:
        self.assertEqual(system.status(), (0, set()))
        system.await_phase_two()
        acknowledged = system.traffic.acknowledged
        entries = {entry for ids in acknowledged.values() for entry in ids}
        counters = {f"{route}|{len(ids)}" for route, ids in acknowledged.items()}
        for mode, url in system.databases.items():
            self.assertEqual(set(psql(url, "--command", "TABLE entry").split()), entries, mode)
            self.assertEqual(set(psql(url, "--command", "TABLE counter").split()), counters, mode)
        for url in system.traffic.proxies.values():
            unmarked = ["psql", "-X", url, "--command", "DELETE FROM entry"]
            refused = subprocess.run(unmarked, capture_output=True, text=True)
            self.assertIn("has no XID", refused.stderr)


if __name__ == "__main__":
    unittest.main()
