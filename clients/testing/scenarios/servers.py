"""Runs a database, three coordinators, a proxy and the service under test."""

from __future__ import annotations

import base64
import json
import os
import random
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import TypeVar
from urllib.parse import urlsplit

import web

_Value = TypeVar("_Value")


def until(what: str, probe: Callable[[], _Value | None], seconds: float = 60) -> _Value:
    """Returns the probe's first result that is true."""
    deadline = time.monotonic() + seconds
    while True:
        with suppress(OSError, subprocess.CalledProcessError):
            if result := probe():
                return result
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {seconds} s for {what}")
        time.sleep(0.03)


def psql(url: str, *arguments: str) -> str:
    command = ["psql", "-XqtA", "--set", "ON_ERROR_STOP=1", url, *arguments]
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


class Servers:
    """Everything stops when `exits` closes, or when this process dies."""

    def __init__(self, home: Path, exits: ExitStack, mode: str) -> None:
        self.home, self._exits, self.mode = home, exits, mode
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._daemon = os.environ["ACCEDE_TEST_DAEMON"]
        self.secret = os.urandom(32)
        self._members = {f"127.0.0.1:{self._port()}": self._port() for _ in range(3)}
        self.coordinators = [f"http://127.0.0.1:{port}" for port in self._members.values()]

    def start(self, callbacks: str, command: Sequence[str]) -> None:
        secret = "whsec_" + base64.b64encode(self.secret).decode()
        self._start_coordinators(callbacks, secret)
        owner = self._create_database()
        until("a leader", self._leader)
        port, http = self._port(), self._port()
        listen = ["--listen", f"127.0.0.1:{port}", "--http-listen", f"127.0.0.1:{http}"]
        self._start("proxy", [self._daemon, "proxy", owner, "--mode", self.mode, *listen])
        until("the proxy", lambda: web.get(f"http://127.0.0.1:{http}/readyz") == 200)
        own = self._port()
        self.service = f"http://127.0.0.1:{own}"
        database = urlsplit(owner)._replace(netloc=f"app:secret@127.0.0.1:{port}").geturl()
        settings = {"PORT": str(own), "DATABASE_URL": database, "WEBHOOK_SECRET": secret}
        self._start("service", command, settings)
        until("the service", self._is_serving, 240)

    def accede(self, *arguments: str) -> str:
        return subprocess.run(
            [self._daemon, *arguments],
            check=True,
            capture_output=True,
            text=True,
            env=self._environment({}),
        ).stdout

    def sql(self, statement: str) -> str:
        return psql(self._direct, "--command", statement)

    def kill_leader(self) -> None:
        self._stop(until("a leader", self._leader))

    def log(self, name: str) -> str:
        return (self.home / f"{name}.log").read_text(errors="replace")

    def _is_serving(self) -> bool:
        if self._processes["service"].poll() is not None:
            raise RuntimeError("the service has exited")
        return web.get(f"{self.service}/health") == 200

    def _leader(self) -> str | None:
        leader: str | None = json.loads(self.accede("cluster", "status", "--json")).get("leader")
        return leader

    def _start_coordinators(self, callbacks: str, secret: str) -> None:
        credentials = self.home / "callbacks.toml"
        credentials.touch(0o600)
        credentials.write_text(f'[[service]]\nurl = "{callbacks}/"\nsecrets = ["{secret}"]\n')
        for name, port in self._members.items():
            settings = {
                "ACCEDE_NAME": name,
                "ACCEDE_MEMBERS": ",".join(self._members),
                "ACCEDE_LISTEN": f"127.0.0.1:{port}",
                "ACCEDE_DATA_DIR": str(self.home / str(port)),
                "ACCEDE_SEGMENT_BYTES": "8MiB",
                "ACCEDE_SAGA_CALLBACKS": f"{callbacks}/",
                "ACCEDE_CALLBACK_CREDENTIALS": str(credentials),
            }
            self._start(name, [self._daemon, "serve"], settings)

    def _create_database(self) -> str:
        """Returns its URL for the owner of its tables."""
        server, name = os.environ["ACCEDE_TEST_DIRECT_URL"], f"scenarios_{os.getpid()}"
        psql(server, "--command", f"CREATE DATABASE {name} OWNER app")
        direct = urlsplit(server)._replace(path=f"/{name}")
        self._direct = direct.geturl()
        owner = direct._replace(netloc=f"app:secret@127.0.0.1:{direct.port}").geturl()
        psql(owner, "--file", str(Path(__file__).with_name("schema.sql")))
        self.accede("schema", "create", owner)
        if self.mode == "at":
            self.accede("schema", "capture", owner)
        return owner

    def _port(self) -> int:
        """A port that stays bound, so that nobody else picks it. A server can still listen."""
        while True:
            held = self._exits.enter_context(socket.socket())
            with suppress(OSError):
                # Between the ports of with-proxy and those of the Rust tests.
                held.bind(("127.0.0.1", random.randrange(19500, 20000)))
                held.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                return int(held.getsockname()[1])

    def _environment(self, settings: Mapping[str, str]) -> dict[str, str]:
        return {**os.environ, "ACCEDE_COORDINATOR": ",".join(self.coordinators), **settings}

    def _start(
        self, name: str, command: Sequence[str], settings: Mapping[str, str] | None = None
    ) -> None:
        with (self.home / f"{name}.log").open("wb") as log:
            self._processes[name] = subprocess.Popen(
                ["setpriv", "--pdeathsig", "KILL", *command],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=self._environment(settings or {}),
                start_new_session=True,
            )
        self._exits.callback(self._stop, name)

    def _stop(self, name: str) -> None:
        if process := self._processes.pop(name, None):
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
