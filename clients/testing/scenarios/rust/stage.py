"""The servers and the world of a Rust service, which has neither a proxy nor relays."""

from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from servers import Servers
from world import World

RUST, PACKAGE = "rust", "service"


class RustServers(Servers):
    """With a command, a package's service shares the database, through the proxy."""

    def __init__(self, home: Path, exits: ExitStack, program: str) -> None:
        super().__init__(home, exits, "at")
        self._program = program
        self.urls = {RUST: f"http://127.0.0.1:{self._port()}"}
        self.closed_address = f"127.0.0.1:{self._port()}"

    def start(self, command: Sequence[str], replicas: int) -> None:
        super().start(command, replicas)
        self.urls[PACKAGE] = self.service
        settings = {"DATABASE_URL": self._owner, "PROVIDER_URL": self.provider.url}
        self._start_service(RUST, self.urls[RUST], [self._program], settings)


class RustWorld(World):
    servers: RustServers

    def __init__(self, servers: RustServers) -> None:
        super().__init__(servers, has_async_hooks=False)
        self.cast(RUST, RUST, over_grpc=False)

    def cast(self, caller: str, callee: str, over_grpc: bool) -> None:
        """Chooses the service that gets the runner's requests, and the one at `own_url`."""
        servers = self.servers
        servers.service = servers.urls[caller]
        servers.replicas = [servers.service]
        self.callee_url = f"{servers.urls[callee]}/run"
        self.own_url = servers.grpc_urls[callee] if over_grpc else self.callee_url

    def _transactions(self, **filters: object) -> list[dict[str, Any]]:
        """Oldest first. The relays see nothing of Rust's sessions, so this asks the coordinator."""
        listed = self._ask("Operator/ListTransactions", limit=10_000, **filters)
        return sorted(
            listed["transactions"], key=lambda it: (int(it["began_wall_ms"]), int(it["xid"]))
        )

    def _latest(self) -> dict[str, Any]:
        return [it for it in self._transactions() if it["name"] == "scenario"][-1]

    def _latest_xid(self) -> int:
        return int(self._latest()["xid"])

    def reason(self) -> str:
        """Why the service's latest transaction has rolled back."""
        return str(self._latest()["reason"]["detail"])

    def first_lock(self) -> str:
        return f"{int(self._transactions(statuses=['STATUS_ACTIVE'])[0]['xid']):016x}"
