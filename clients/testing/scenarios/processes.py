"""Starts, awaits and stops processes, for the scenarios and for examples/checkout."""

import os
import random
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path


def until[Value](what: str, probe: Callable[[], Value | None], seconds: float = 60) -> Value:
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


class Processes:
    """Each stops when `exits` closes, or when the thread that started it ends."""

    def __init__(self, home: Path, exits: ExitStack) -> None:
        self.home, self._exits = home, exits
        self._running: dict[str, tuple[subprocess.Popen[bytes], signal.Signals]] = {}

    def port(self) -> int:
        """A port that stays bound, so that nobody else picks it. A server can still listen."""
        while True:
            held = self._exits.enter_context(socket.socket())
            with suppress(OSError):
                # Between the ports of with-proxy and those of the Rust tests.
                held.bind(("127.0.0.1", random.randrange(19500, 20000)))
                held.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                return int(held.getsockname()[1])

    def start(
        self,
        name: str,
        command: Sequence[str],
        environment: Mapping[str, str],
        stop_with: signal.Signals = signal.SIGKILL,
    ) -> None:
        with (self.home / f"{name}.log").open("ab") as log:
            process = subprocess.Popen(
                ["setpriv", "--pdeathsig", stop_with.name, *command],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=environment,
                start_new_session=True,
            )
        self._running[name] = process, stop_with
        self._exits.callback(self.stop, name)

    def stop(self, name: str) -> None:
        if running := self._running.pop(name, None):
            process, stop_with = running
            with suppress(ProcessLookupError):
                os.killpg(process.pid, stop_with)
            process.wait()

    def has_exited(self, name: str) -> bool:
        return self._running[name][0].poll() is not None

    def log(self, name: str) -> str:
        return (self.home / f"{name}.log").read_text(errors="replace")
