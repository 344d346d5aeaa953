"""What a scenario can do and see."""

import base64
import hmac
import json
import time
import uuid
from collections.abc import Callable, Mapping
from functools import cached_property
from itertools import cycle
from typing import Any
from urllib.parse import urlencode

import web
from processes import until
from servers import Servers

Step = list[Any]


class World:
    def __init__(self, servers: Servers, has_async_hooks: bool) -> None:
        self._has_async_hooks = has_async_hooks
        self.servers, self.peer = servers, servers.peer
        self.network, self.provider = servers.network, servers.provider
        self.is_held = servers.mode == "held"
        self.is_mysql = servers.is_mysql
        self.own_url = self.callee_url = f"{servers.service}/run"
        self.messages: list[str] = []
        url = self.peer.route(self._deliver)
        servers.accede("subscription", "add", "entry.saved", "runner", "--url", url)

    def _deliver(self, headers: Mapping[str, str], body: bytes) -> int:
        self.messages.append(body.decode())
        return 204

    def send(self, steps: list[Step], headers: Mapping[str, str] | None = None) -> web.Response:
        return web.post(f"{self.servers.service}/run", json.dumps(steps).encode(), headers)

    def run(self, *steps: Step) -> list[str]:
        """Runs steps in a request without an XID, and returns the notes and the error."""
        result = self.send(list(steps)).result()
        for step in steps:
            # Outside a transaction, such a hook starts at once, but may end after the response.
            if self._has_async_hooks and step[0] == "after_commit":
                self.await_entry(step[1])
        return result

    def joining(self, xid: str) -> dict[str, str]:
        """The headers with which a caller joins a transaction."""
        proof = hmac.digest(self._proof_key, xid.encode(), "sha256")[:16].hex()
        return {"x-accede-xid": xid, "x-accede-proof": proof}

    @cached_property
    def _proof_key(self) -> bytes:
        return base64.b64decode(self._ask("Calls/CheckProof")["proof_key"])

    def call(self, xid: str, *steps: Step, call_id: str | None = None) -> web.Response:
        headers = {**self.joining(xid), **({"x-accede-call": call_id} if call_id else {})}
        return web.post(self.callee_url, json.dumps(steps).encode(), headers)

    def get(self, headers: Mapping[str, str], *steps: Step) -> web.Response:
        query = urlencode({"steps": json.dumps(steps)})
        return web.send("GET", f"{self.callee_url}?{query}", b"", headers)

    def post(
        self, path: str, xid: str | None = None, on_head: Callable[[], object] = lambda: None
    ) -> web.Response:
        headers = self.joining(xid) if xid else {}
        # These routes read no body, and Werkzeug's server may wait forever for the end of one.
        return web.post(self.servers.service + path, b"", headers, on_head)

    def deliver(self, message: uuid.UUID, *steps: Step) -> list[str]:
        """Like `run`, with the signature of a message."""
        headers = self.signed(str(message), json.dumps(steps).encode())
        return self.send(list(steps), {**headers, "ce-type": "entry.wanted"}).result()

    def signed(self, id_: str, body: bytes, age_seconds: int = 0) -> dict[str, str]:
        """The headers with which the coordinator would sign a body."""
        sent = int(time.time()) - age_seconds
        digest = hmac.digest(self.servers.secret, f"{id_}.{sent}.".encode() + body, "sha256")
        return {
            "webhook-id": id_,
            "webhook-timestamp": str(sent),
            "webhook-signature": f"v1,{base64.b64encode(digest).decode()}",
        }

    def meanwhile(self, work: Callable[[], object]) -> Step:
        """A step at which the service waits while the runner does something."""

        def handle(headers: Mapping[str, str], body: bytes) -> int:
            work()
            return 200

        return ["call", self.peer.route(handle), []]

    def _ask(self, method: str, **request: object) -> dict[str, Any]:
        """Calls the coordinator directly, which is much cheaper than starting the CLI."""
        # A scenario may have killed one.
        members = cycle(self.servers.coordinators)

        def served() -> web.Response | None:
            response = web.post(f"{next(members)}/accede.v1.{method}", json.dumps(request).encode())
            return None if b"NOT_LEADER" in response.body else response

        response = until("a leader", served)
        assert response.status == 200, response
        return dict(json.loads(response.body))

    def begin(self, require_proof: bool = True) -> str:
        begun = self._ask(
            "Transactions/Begin", name="runner", timeoutMs=60_000, requireProof=require_proof
        )
        return f"{int(begun['xid']):016x}"

    def commit(self, xid: str) -> None:
        outcome = self.ask_to_commit(xid)
        assert outcome.get("decision") == "DECISION_COMMIT", outcome

    def ask_to_commit(self, xid: str) -> dict[str, Any]:
        return self._ask("Transactions/Commit", xid=str(int(xid, 16)))

    def roll_back(self, xid: str) -> None:
        self.decide_to_roll_back(xid)
        assert self.ending(xid, seconds=30) == "ROLLED_BACK"

    def decide_to_roll_back(self, xid: str) -> None:
        outcome = self._ask("Transactions/RollBack", xid=str(int(xid, 16)))
        assert outcome.get("decision") == "DECISION_ROLL_BACK", outcome

    def ending(self, xid: str | None = None, seconds: float = 60) -> str:
        """Waits for COMMITTED or ROLLED_BACK, by default of the service's latest transaction."""
        number = int(xid, 16) if xid else self._latest_xid()
        url = f"{self.servers.coordinators[0]}/accede.v1.Transactions/GetOutcome"

        def final_status() -> str | None:
            outcome = json.loads(web.post(url, json.dumps({"xid": str(number)}).encode()).body)
            status = str(outcome.get("status")).removeprefix("STATUS_")
            return status if status in ("COMMITTED", "ROLLED_BACK") else None

        return until("the end of the transaction", final_status, seconds)

    def _latest_xid(self) -> int:
        return int(self.network.responses("Transactions/Begin")[-1]["xid"])

    def first_lock(self) -> str:
        """The XID of the first lock that this scenario has taken."""
        return f"{int(self.network.responses('Locks/Take')[0]['lock']):016x}"

    def entries(self) -> set[str]:
        """The entries that remain once no branch is undecided."""
        self._await_phase_two()
        return self.entries_now()

    def _await_phase_two(self) -> None:
        undecided = (
            "pg_prepared_xacts WHERE database = current_database()"
            if self.is_held
            else "undo_log WHERE log_status = 0"
        )
        until("phase two", lambda: not self.servers.sql(f"SELECT 1 FROM {undecided}"))

    def entries_now(self) -> set[str]:
        return set(self.servers.sql("SELECT id FROM entry").split())

    def await_entry(self, id_: str) -> None:
        until(f"the entry {id_}", lambda: id_ in self.entries_now())

    def await_lock_wait(self) -> None:
        """Returns once a local transaction waits for a row, which AT does at the coordinator."""
        if self.is_held:
            waiting = (
                "SELECT 1 FROM pg_stat_activity"
                " WHERE datname = current_database() AND wait_event_type = 'Lock'"
            )
            until("a lock wait", lambda: self.servers.sql(waiting))
            return
        until(
            "a lock wait", lambda: "waiting_for_ms" in self.servers.accede("lock", "list", "--json")
        )

    def reset(self) -> None:
        # A scenario may end at its decision. Its rows must not appear or be undone in the next one.
        self._await_phase_two()
        self.messages.clear()
        self.network.reset()
        self.provider.reset()
        self.servers.sql("DELETE FROM entry")
        self.servers.sql("DELETE FROM account")
        self.servers.sql("INSERT INTO account VALUES ('ann', 100)")
