"""Runs PostgreSQL, and a coordinator and a proxy for each service."""

import base64
import json
import os
import re
import signal
import subprocess
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import web
from processes import Processes, psql, until

EXAMPLE = Path(__file__).resolve().parents[1]
ROOT = EXAMPLE.parents[1]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
DAEMON = Path(os.environ.get("ACCEDE_TEST_DAEMON", TARGET / "debug/accede")).absolute()

_UNFINISHED = ["ACTIVE", "DELEGATED", "PRE_COMMITTED", "COMMITTING", "ROLLING_BACK", "STUCK"]


def forget_own_settings() -> None:
    """A developer's settings must reach no server, and the runner's modules no service."""
    for name in os.environ.keys() - {"ACCEDE_TEST_CHECKOUT"}:
        if name.startswith(("ACCEDE_", "PG")) or name == "PYTHONPATH":
            del os.environ[name]
    # Otherwise the Python service would compile its libraries at each restart, for seconds.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    os.environ["no_proxy"] = f"127.0.0.1,{os.environ.get('no_proxy', '')}".rstrip(",")


def start_postgres(processes: Processes) -> int:
    """Returns its port. The role `app` may create databases."""
    script = [str(ROOT / "tests/servers/scripts/database-server"), "postgres"]
    folder, port = str(processes.home / "postgres"), processes.port()
    subprocess.run([*script, "init", folder], check=True, capture_output=True)
    # With held sessions, each killed order keeps a connection until its timeout.
    settings = ["--fsync=off", "--max_connections=500", "--max_prepared_transactions=400"]
    command = [*script, "run", folder, str(port), *settings]
    processes.start("postgres", command, os.environ, signal.SIGQUIT)
    until("PostgreSQL", lambda: "ready to accept connections" in processes.log("postgres"))
    psql(
        f"postgres://postgres@127.0.0.1:{port}/postgres",
        "--command=CREATE ROLE app LOGIN CREATEDB",
        "--command=GRANT SET ON PARAMETER session_replication_role TO app",
    )
    return port


def database_url(port: int, name: str) -> str:
    return f"postgres://app:secret@127.0.0.1:{port}/{name}"


class Coordinator:
    """Signs its calls to the URLs below `callbacks`."""

    def __init__(self, processes: Processes, name: str, callbacks: str) -> None:
        self.port = processes.port()
        self._address = f"127.0.0.1:{self.port}"
        self.url = f"http://{self._address}"
        self.secret = "whsec_" + base64.b64encode(os.urandom(32)).decode()
        credentials = processes.home / f"{name}.toml"
        credentials.touch(0o600)
        credentials.write_text(f'[[service]]\nurl = "{callbacks}/"\nsecrets = ["{self.secret}"]\n')
        settings = {
            "ACCEDE_LISTEN": self._address,
            "ACCEDE_DATA_DIR": str(processes.home / name),
            "ACCEDE_SEGMENT_BYTES": "8MiB",
            "ACCEDE_SAGA_CALLBACKS": f"{callbacks}/",
            "ACCEDE_CALLBACK_CREDENTIALS": str(credentials),
            # The minimum, so that a run sees it forget a key.
            "ACCEDE_RETENTION": "10s",
        }
        processes.start(name, [str(DAEMON), "serve"], {**os.environ, **settings})
        until("the coordinator", lambda: web.get(f"{self.url}/readyz") == 200)

    def accede(self, *arguments: str) -> str:
        command = [str(DAEMON), "--coordinator", self.url, *arguments]
        return subprocess.run(command, check=True, capture_output=True, text=True).stdout

    def unfinished(self) -> list[str]:
        """The XIDs of the transactions and messages that are open, in phase two or stuck."""
        statuses = [f"STATUS_{status}" for status in _UNFINISHED]
        status, listed = self._call("Operator/ListTransactions", {"statuses": statuses})
        if status != 200:
            raise RuntimeError(f"the coordinator did not list its transactions: {listed}")
        return [f"{int(each['xid']):016x}" for each in listed.get("transactions", [])]

    def remembers(self, xid: str) -> bool:
        _, outcome = self._call("Transactions/GetOutcome", {"xid": str(int(xid, 16))})
        return outcome.get("refusal") != "FORGOTTEN"

    def fsyncs(self) -> int:
        """How many of its fsyncs a request has waited for."""
        with closing(HTTPConnection(self._address, timeout=60)) as connection:
            connection.request("GET", "/metrics")
            metrics = connection.getresponse().read().decode()
        return int(re.findall(r"^accede_log_forced_writes_total (\d+)", metrics, re.M)[0])

    def _call(self, method: str, request: dict[str, Any]) -> tuple[int, dict[str, Any]]:
        response = web.post(f"{self.url}/accede.v1.{method}", json.dumps(request).encode())
        return response.status, json.loads(response.body)


def start_proxy(
    processes: Processes, name: str, coordinator: Coordinator, database: str, mode: str
) -> int:
    """Adds what the mode needs to a database with Accede's tables. Returns the proxy's port."""
    if mode == "at":
        coordinator.accede("schema", "capture", database)
    port, probes = processes.port(), f"127.0.0.1:{processes.port()}"
    command = [str(DAEMON), "proxy", database, "--mode", mode, "--coordinator", coordinator.url]
    listen = ["--listen", f"127.0.0.1:{port}", "--http-listen", probes]
    if mode == "held":
        # A fast service is killed more than the default of 50 times within one timeout.
        command += ["--max-held-sessions", "100"]
    processes.start(name, [*command, *listen], os.environ)
    until("the proxy", lambda: web.get(f"http://{probes}/readyz") == 200)
    return port
