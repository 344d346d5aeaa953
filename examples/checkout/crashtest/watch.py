"""Follows one order through the relays, and kills the service at one of its exchanges."""

import re
import threading
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import Literal, Protocol

from .books import Order
from .server import Request

Peer = Literal["database", "coordinator", "provider", "callback"]

BEGIN = "Transactions/Begin"
_UUID = re.compile(rb"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")


@dataclass
class Exchange:
    """A request between the service and a peer, and its response."""

    peer: Peer
    label: str
    request: Request | None = None
    """Present for HTTP."""
    subject: bytes | None = None
    """Where to look for the order. Absent if only the current order causes such exchanges."""
    local_transaction: object = None
    """Tells an agent's concurrent local transactions apart."""
    xid: str = ""
    """The transaction that it has begun."""
    response: bytes = b""
    is_step: bool = True
    """Whether its effect outlasts the service, unlike a read or an uncommitted write."""
    fsyncs: int = 0
    """How many fsyncs the coordinator waited for meanwhile."""

    @property
    def is_write(self) -> bool:
        return self.label.startswith(("INSERT", "UPDATE", "DELETE"))


Forward = Callable[[], None]
"""Sends an exchange's request on, and stores the response in it."""

Crossing = Callable[[Exchange, Forward], None]
"""Decides if and when an exchange is forwarded. After an OSError, the relay hangs up."""


@dataclass(frozen=True)
class Kill:
    moment: Literal["before", "after", "late"]
    """The request is lost; or its response is; or the request arrives after the service's death."""
    exchange: str

    def __str__(self) -> str:
        if self.moment == "late":
            return f"killed while [{self.exchange}] was delayed"
        return f"killed {self.moment} [{self.exchange}]"


class Victim(Protocol):
    def kill(self) -> None: ...


class Watch:
    """Names the exchanges of an order so that the same step has the same name in every order.

    A position would not do: a new connection adds statements, and callbacks run concurrently.
    """

    def __init__(self, order: Order, victim: Victim, kill: Kill | None, delay: float) -> None:
        self._victim, self._kill, self._delay = victim, kill, delay
        self._marks = {order.id.encode(), order.product.encode()}
        self._lock = threading.Lock()
        self._counts: Counter[str] = Counter()
        self._last_writes: dict[object, str] = {}
        self._is_armed = True
        self.xid = ""
        self.begun: dict[str, Exchange] = {}
        self.ended: set[str] = set()
        self.has_killed = False
        self.is_delaying = False

    def disarm(self) -> bool:
        """Returns whether the kill's exchange has begun. If not, there will be no kill."""
        with self._lock:
            self._is_armed = False
            return self._kill is not None and self._kill.exchange in self.begun

    def cross(self, exchange: Exchange, forward: Forward) -> None:
        name = self._name(exchange)
        if self._kill and name == self._kill.exchange:
            self._strike(self._kill, forward)
            raise ConnectionError(str(self._kill))
        forward()
        if name:
            self._learn_marks(exchange)
            self.ended.add(name)

    def _learn_marks(self, exchange: Exchange) -> None:
        """Later exchanges may mention only the order's transaction, or its message."""
        with self._lock:
            if exchange.xid and not self.xid:
                self.xid, number = exchange.xid, int(exchange.xid, 16)
                self._marks |= {self.xid.encode(), b"%d" % number, number.to_bytes(8, "big")}
            elif exchange.label == "INSERT accede_outbox":
                self._marks.update(_UUID.findall(exchange.subject or b""))

    def _strike(self, kill: Kill, forward: Forward) -> None:
        self.is_delaying = kill.moment == "late"
        try:
            if kill.moment == "after":
                forward()
        finally:
            self._victim.kill()
            self.has_killed = True
        if self.is_delaying:
            try:
                time.sleep(self._delay)
                forward()
            finally:
                self.is_delaying = False

    def _name(self, exchange: Exchange) -> str | None:
        with self._lock:
            if not (self._is_armed and self._concerns_order(exchange)):
                return None
            name = f"{exchange.peer} {exchange.label}"
            if exchange.is_write:
                self._last_writes[exchange.local_transaction] = exchange.label
            elif exchange.peer == "database" and exchange.local_transaction in self._last_writes:
                name += f" following {self._last_writes[exchange.local_transaction]}"
            self._counts[name] += 1
            if self._counts[name] > 1:
                name += f" #{self._counts[name]}"
            self.begun[name] = exchange
            return name

    def _concerns_order(self, exchange: Exchange) -> bool:
        # Earlier orders still get their callbacks, which call the provider.
        return exchange.subject is None or any(mark in exchange.subject for mark in self._marks)
