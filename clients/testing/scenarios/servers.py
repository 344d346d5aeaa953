"""Runs a database, three coordinators, a proxy and the service under test."""

import base64
import json
import os
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from urllib.parse import urlsplit

import web
from database import Database, MySqlDatabase
from network import Network
from processes import Processes, psql, until
from provider import Provider


class Servers:
    """Everything stops when `exits` closes, or when this process dies."""

    _database: Database | MySqlDatabase

    def __init__(self, home: Path, exits: ExitStack, mode: str, is_mysql: bool = False) -> None:
        self.home, self.mode, self.is_mysql = home, mode, is_mysql
        self.peer, self.network = web.Peer(), Network()
        self.provider = Provider(self.peer)
        self._processes, self._exits = Processes(home, exits), exits
        self._daemon = os.environ["ACCEDE_TEST_DAEMON"]
        self.secret = os.urandom(32)
        self._port = self._processes.port
        self._members = {f"127.0.0.1:{self._port()}": self._port() for _ in range(3)}
        self.coordinators = [f"http://127.0.0.1:{port}" for port in self._members.values()]
        self.grpc_urls: dict[str, str] = {}
        """By the name of each service. Only some services listen there."""

    def start(self, command: Sequence[str], replicas: int) -> None:
        secret = "whsec_" + base64.b64encode(self.secret).decode()
        self.replicas = [f"http://127.0.0.1:{self._port()}" for _ in range(replicas)]
        self.service = self.replicas[0]
        self._start_coordinators([self.peer.url, self.service], secret)
        # lib/pq demands 1,000 SCRAM iterations, which are slow in an unoptimized proxy. A large
        # rush needs dozens of logins at once, so it uses the superuser, who needs no password.
        role = "postgres" if replicas > 1 else "app"
        self._owner = self._create_on_mysql() if self.is_mysql else self._create_database(role)
        until("a leader", self._leader)
        if command:
            self._start_behind_proxy(command, role, secret)

    def _start_behind_proxy(self, command: Sequence[str], role: str, secret: str) -> None:
        port, http = self._port(), self._port()
        listen = ["--listen", f"127.0.0.1:{port}", "--http-listen", f"127.0.0.1:{http}"]
        flags = ["--mode", self.mode, *listen]
        if self.is_mysql:
            flags += ["--allow-function", "conflict_once"]
        self._start("proxy", [self._daemon, "proxy", self._owner, *flags])
        until("the proxy", lambda: web.get(f"http://127.0.0.1:{http}/readyz") == 200)
        database = urlsplit(self._owner)._replace(netloc=f"{role}:secret@127.0.0.1:{port}")
        settings = {
            "DATABASE_URL": database.geturl(),
            "WEBHOOK_SECRET": secret,
            "PROVIDER_URL": self.provider.url,
        }
        # The relays would slow a large rush down.
        if len(self.replicas) == 1:
            settings["ACCEDE_COORDINATOR"] = ",".join(map(self.network.to, self.coordinators))
        for name, url in zip(["service", "replica"], self.replicas, strict=False):
            self._start_service(name, url, command, settings)

    def accede(self, *arguments: str) -> str:
        return subprocess.run(
            [self._daemon, *arguments],
            check=True,
            capture_output=True,
            text=True,
            env=self._environment({}),
        ).stdout

    def sql(self, statement: str) -> str:
        return self._database.sql(statement)

    def kill_leader(self) -> None:
        self._processes.stop(until("a leader", self._leader))

    def kill_proxy(self) -> None:
        self._processes.stop("proxy")

    def start_nginx(self, first: str, second: str) -> str:
        """Returns the URL of an nginx with its default retries, which tries `first` first."""
        port = self._port()
        home = self.home / f"nginx-{port}"
        home.mkdir()
        kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
        (home / "nginx.conf").write_text(f"""
            daemon off; master_process off; pid nginx.pid; events {{}}
            {"user root;" if os.geteuid() == 0 else ""}
            http {{
                access_log off;
                {" ".join(f"{kind}_temp_path {kind};" for kind in kinds)}
                upstream replicas {{
                    server {urlsplit(first).netloc};
                    server {urlsplit(second).netloc} backup;
                }}
                server {{
                    listen 127.0.0.1:{port};
                    location / {{ proxy_pass http://replicas; proxy_set_header Host 127.0.0.1; }}
                    location = /health {{ return 200; }}
                }}
            }}""")
        self._start(home.name, ["nginx", "-e", "stderr", "-p", str(home), "-c", "nginx.conf"])
        url = f"http://127.0.0.1:{port}"
        until("nginx", lambda: web.get(f"{url}/health") == 200)
        return url

    def log(self, name: str) -> str:
        return self._processes.log(name)

    def service_logs(self) -> dict[str, str]:
        return {name: self.log(name) for name in self.grpc_urls}

    def _start_service(
        self, name: str, url: str, command: Sequence[str], settings: Mapping[str, str]
    ) -> None:
        def is_serving() -> bool:
            if self._processes.has_exited(name):
                raise RuntimeError(f"the {name} has exited")
            return web.get(f"{url}/health") == 200

        if name not in self.grpc_urls:
            self.grpc_urls[name] = f"grpc://127.0.0.1:{self._port()}"
        urls = {"PORT": url, "GRPC_PORT": self.grpc_urls[name]}
        ports = {setting: str(urlsplit(it).port) for setting, it in urls.items()}
        self._start(name, command, {**settings, **ports})
        until(f"the {name}", is_serving, 240)

    def _leader(self) -> str | None:
        leader: str | None = json.loads(self.accede("cluster", "status", "--json")).get("leader")
        return leader

    def _start_coordinators(self, callbacks: Sequence[str], secret: str) -> None:
        credentials = self.home / "callbacks.toml"
        credentials.touch(0o600)
        entries = (f'[[service]]\nurl = "{url}/"\nsecrets = ["{secret}"]\n' for url in callbacks)
        credentials.write_text("".join(entries))
        for name, port in self._members.items():
            settings = {
                "ACCEDE_NAME": name,
                "ACCEDE_MEMBERS": ",".join(self._members),
                "ACCEDE_LISTEN": f"127.0.0.1:{port}",
                "ACCEDE_DATA_DIR": str(self.home / str(port)),
                "ACCEDE_SEGMENT_BYTES": "8MiB",
                "ACCEDE_SAGA_CALLBACKS": ",".join(f"{url}/" for url in callbacks),
                "ACCEDE_CALLBACK_CREDENTIALS": str(credentials),
                # The scenarios await a writer in `lock list`, which leaves out the queues for
                # turns, and then need its conflict. Only a large rush has the default.
                "ACCEDE_WAIT_FIRST": "true" if len(self.replicas) > 1 else "false",
            }
            self._start(name, [self._daemon, "serve"], settings)

    def _create_database(self, role: str) -> str:
        """Returns its URL for the owner of its tables."""
        server, name = os.environ["ACCEDE_TEST_DIRECT_URL"], f"scenarios_{os.getpid()}"
        psql(server, "--command", f"CREATE DATABASE {name} OWNER {role}")
        direct = urlsplit(server)._replace(path=f"/{name}")
        self._database = Database(direct.geturl(), self._exits)
        owner = direct._replace(netloc=f"{role}:secret@127.0.0.1:{direct.port}").geturl()
        psql(owner, "--file", str(Path(__file__).with_name("schema.sql")))
        self.accede("schema", "create", owner)
        if self.mode == "at":
            self.accede("schema", "capture", owner)
        return owner

    def _create_on_mysql(self) -> str:
        """Returns its URL for root."""
        server, name = os.environ["ACCEDE_TEST_MYSQL_DIRECT_URL"], f"scenarios_{os.getpid()}"
        MySqlDatabase(server).sql(
            f"CREATE DATABASE {name}; GRANT ALL ON {name}.* TO app@'127.0.0.1'"
        )
        url = urlsplit(server)._replace(path=f"/{name}").geturl()
        self._database = MySqlDatabase(url)
        self.sql(Path(__file__).with_name("schema-mysql.sql").read_text())
        self.accede("schema", "create", url)
        return url

    def _environment(self, settings: Mapping[str, str]) -> dict[str, str]:
        return {**os.environ, "ACCEDE_COORDINATOR": ",".join(self.coordinators), **settings}

    def _start(
        self, name: str, command: Sequence[str], settings: Mapping[str, str] | None = None
    ) -> None:
        self._processes.start(name, command, self._environment(settings or {}))
