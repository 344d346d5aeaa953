"""The process `accede dev`."""

import json
import os
import shutil
import subprocess
import sysconfig
import tempfile
import threading
from collections.abc import Sequence
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from typing import Any
from urllib.parse import urlsplit

from .._errors import UsageError

_START_SECONDS = 120
_STOP_SECONDS = 10
_CALL_SECONDS = 60
_SHOWN_BYTES = 4000


class Dev:
    """It ends when its input closes, so it does not outlive a test run that is killed."""

    def __init__(self, urls: Sequence[str], mode: str | None) -> None:
        command = [_binary(), "dev", "--listen", "127.0.0.1:0", "--proxy-listen", "127.0.0.1:0"]
        command += ["--json", "--until-stdin-closes", *(["--mode", mode] if mode else [])]
        command += [word for url in urls for word in ("--database", url)]
        # A file, because a pipe that nobody reads would fill up.
        self._log = tempfile.TemporaryFile("a+b")  # noqa: SIM115
        self._process = subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self._log,
            env={name: it for name, it in os.environ.items() if not name.startswith("ACCEDE_")},
            # After Ctrl-C, the test runner still drops its database through the proxy.
            start_new_session=True,
        )
        try:
            self.addresses = self._read_addresses()
        except BaseException:
            self.stop()
            raise

    def call(self, path: str, request: dict[str, object], seconds: float = 0) -> dict[str, Any]:
        """Calls the control listener or the coordinator. A refusal is a failed assertion."""
        listener = "coordinator" if path.startswith("/accede.v1.") else "control"
        address = urlsplit(self.addresses[listener]).netloc
        try:
            with closing(HTTPConnection(address, timeout=seconds + _CALL_SECONDS)) as control:
                control.request(
                    "POST", path, json.dumps(request).encode(), {"content-type": "application/json"}
                )
                response = control.getresponse()
                fields: dict[str, Any] = json.loads(response.read())
        except (OSError, HTTPException, ValueError) as error:
            raise AssertionError(f"accede dev did not respond ({error}):\n{self._tail()}") from None
        if response.status >= 400:
            raise AssertionError(fields.get("message"))
        return fields

    def stop(self) -> None:
        # This closes its input, unless a forked worker holds that open.
        with suppress(subprocess.TimeoutExpired):
            self._process.communicate(timeout=_STOP_SECONDS)
        self._process.kill()
        self._process.wait()
        self._log.close()

    def _read_addresses(self) -> dict[str, Any]:
        assert self._process.stdout, "it is a pipe"
        watchdog = threading.Timer(_START_SECONDS, self._process.kill)
        watchdog.start()
        try:
            return dict(json.loads(self._process.stdout.readline()))
        except ValueError:
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(1)
            raise UsageError(f"accede dev did not start:\n{self._tail()}") from None
        finally:
            watchdog.cancel()

    def _tail(self) -> str:
        self._log.seek(0)
        return self._log.read()[-_SHOWN_BYTES:].decode(errors="replace").strip()


def _binary() -> str:
    if named := os.environ.get("ACCEDE_BIN"):
        if found := shutil.which(named):
            return found
        raise UsageError(f"ACCEDE_BIN is {named}, which is not a program; correct it or unset it")
    found = shutil.which("accede", path=sysconfig.get_path("scripts")) or shutil.which("accede")
    if found:
        return found
    raise UsageError(
        "the program accede was not found; run ./dev package --quick in a clone of its repository "
        "and install target/package-quick/accede_bin-*.whl, or set ACCEDE_BIN to its path"
    )
