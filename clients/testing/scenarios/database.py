"""The runner's own connection to the database."""

import subprocess
import threading
from contextlib import ExitStack
from urllib.parse import urlsplit

_END = "end of the result:"


class Database:
    """One psql runs all statements, as Python has no driver and starting psql is expensive."""

    def __init__(self, url: str, exits: ExitStack) -> None:
        self._lock = threading.Lock()
        command, pipe = ["psql", "-XqtA", url], subprocess.PIPE
        self._psql = exits.enter_context(
            subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True)
        )
        exits.callback(self._psql.kill)

    def sql(self, statement: str) -> str:
        """Runs a single statement, and returns one line for each row."""
        assert self._psql.stdout
        rows: list[str] = []
        with self._lock:
            print(f"{statement};\n\\echo {_END} :SQLSTATE", file=self._psql.stdin, flush=True)
            for line in self._psql.stdout:
                if line == f"{_END} 00000\n":
                    return "".join(rows).strip()
                if line.startswith(_END):
                    raise RuntimeError(f"{statement!r} failed with SQLSTATE {line.split()[-1]}")
                rows.append(line)
        raise RuntimeError(f"psql exited during {statement!r}")


class MySqlDatabase:
    """Starts a client for each statement, because in batch mode it exits after an error."""

    def __init__(self, url: str) -> None:
        parts = urlsplit(url)
        self._command = [
            *["mariadb", "--no-defaults", "--batch", "--skip-column-names"],
            *[f"--host={parts.hostname}", f"--port={parts.port}", f"--user={parts.username}"],
            parts.path.removeprefix("/"),
        ]

    def sql(self, statements: str) -> str:
        """Returns one line for each row."""
        return subprocess.run(
            self._command, input=statements, check=True, capture_output=True, text=True
        ).stdout.strip()
