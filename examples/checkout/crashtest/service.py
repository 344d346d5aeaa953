"""Builds, starts and kills one language's service."""

import os
import subprocess
import threading
from collections.abc import Mapping
from pathlib import Path

import web
from processes import Processes, until

from .server import Reply, Request
from .servers import EXAMPLE

_START_SECONDS = 120


def has_agent(language: str) -> bool:
    """Whether the service runs an agent, and so needs no proxy and gets no HTTP callbacks."""
    return language == "rust"


def build(language: str, folder: Path) -> None:
    command = [str(EXAMPLE / language / "build"), str(folder)]
    subprocess.run(command, check=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)


class Service:
    def __init__(self, processes: Processes, name: str, folder: Path) -> None:
        self._processes, self._name, self._folder = processes, name, folder
        self._port = processes.port()
        self._is_up = threading.Event()
        self.url = f"http://127.0.0.1:{self._port}"

    def start(self, settings: Mapping[str, str]) -> None:
        environment = {**os.environ, **settings, "PORT": str(self._port)}
        self._processes.start(self._name, [str(self._folder / "run")], environment)
        until("the service", self._is_healthy, _START_SECONDS)
        self._is_up.set()

    def kill(self) -> None:
        self._is_up.clear()
        self._processes.stop(self._name)

    def deliver(self, callback: Request) -> Reply:
        """Waits for a restart, so that the coordinator's backoff does not grow with each kill."""
        self._is_up.wait(_START_SECONDS)
        return callback.send(self.url)

    def _is_healthy(self) -> bool:
        if self._processes.has_exited(self._name):
            raise RuntimeError(f"the service has exited: {self._processes.log(self._name)[-2000:]}")
        return web.get(f"{self.url}/health") == 200
