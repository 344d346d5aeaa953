"""A PostgreSQL server that the pods can reach."""

import signal
import subprocess
from pathlib import Path

from support import ROOT, run, until

SERVER = [ROOT / "tests/servers/scripts/database-server", "postgres"]


class Postgres:
    """Has one database, which the role `app` owns. Keeps its files in /run."""

    def __init__(self, database: str) -> None:
        self.url = f"postgres://app:secret@10.77.0.100/{database}"
        run(*SERVER, "init", "/run/postgres")
        with Path("/run/postgres/data/pg_hba.conf").open("a") as rules:
            rules.write("host all app 10.77.0.0/24 scram-sha-256\n")
        self.start()
        role = "CREATE ROLE app LOGIN PASSWORD 'secret'"
        create = f"CREATE DATABASE {database} OWNER app"
        run("psql", "postgres://postgres@127.0.0.1", "-c", role, "-c", create)

    def start(self) -> None:
        options = ["-c", "listen_addresses=127.0.0.1,10.77.0.100"]
        options += ["-c", "max_prepared_transactions=100"]
        log = Path("/run/postgres.log")
        with log.open("w") as file:
            command = [*SERVER, "run", "/run/postgres", "5432", *options]
            self.process = subprocess.Popen(command, stderr=file)
        until("PostgreSQL", lambda: "ready to accept" in log.read_text())

    def stop(self) -> None:
        """Does not wait for the clients to leave."""
        self.process.send_signal(signal.SIGINT)
        self.process.wait()
