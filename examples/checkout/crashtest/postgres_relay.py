"""Relays the service's connections to its database or proxy, one round trip at a time."""

import re
import select
import socket

from .sockets import exactly, listen
from .watch import Crossing, Exchange

# The codes of SSLRequest and GSSENCRequest.
_ENCRYPTION_REQUESTS = (80877103, 80877104)
_TABLE = r'\s+(?:"public"\.)?"?(\w+)"?'
_WRITE = re.compile(
    rf"\b(INSERT) INTO{_TABLE}|\b(UPDATE){_TABLE}\s+SET\b|\b(DELETE) FROM{_TABLE}", re.I
)
# An agent sends this with a connection's first commit.
_PREPARE = re.compile(r"\bPREPARE \w+[^;]*;")


def start(port: int, cross: Crossing, *, of_agent: bool = False) -> int:
    """Returns the relay's port.

    An agent also polls, and finishes earlier orders. So its statements belong to an order only once
    their local transaction has mentioned that order.
    """
    return listen(
        port, lambda service, database: _Connection(service, database, cross, of_agent).run()
    )


class _Connection:
    def __init__(
        self, service: socket.socket, database: socket.socket, cross: Crossing, of_agent: bool
    ) -> None:
        self._service, self._database, self._cross = service, database, cross
        self._prepared: dict[bytes, bytes] = {}
        self._executed: list[bytes] = []
        self._unsent = b""
        self._of_agent = of_agent
        # What the local transaction has sent so far, and what tells it from others.
        self._transaction, self._identity = b"", object()

    def run(self) -> None:
        self._database.sendall(self._startup())
        while True:
            if self._database in select.select([self._service, self._database], [], [])[0]:
                self._service.sendall(_message(self._database))
            else:
                self._take(_message(self._service))

    def _startup(self) -> bytes:
        while True:
            packet = _packet(self._service)
            if int.from_bytes(packet[4:8], "big") not in _ENCRYPTION_REQUESTS:
                return packet
            self._service.sendall(b"N")

    def _take(self, message: bytes) -> None:
        """Collects the service's messages up to one after which it waits for a response."""
        self._unsent += message
        kind, fields = message[:1], message[5:].split(b"\0")
        if kind == b"P":  # Parse
            self._prepared[fields[0]] = fields[1]
        elif kind == b"B":  # Bind
            self._executed.append(self._prepared.get(fields[1], b""))
        elif kind == b"Q":  # Query
            self._executed.append(fields[0])
            self._round_trip()
        elif kind == b"S":  # Sync
            self._round_trip()
        elif kind not in b"CDE":  # Close, Describe and Execute wait for a Sync or a Flush.
            self._flush()

    def _round_trip(self) -> None:
        exchange = Exchange("database", label(b";".join(self._executed).decode()))
        self._executed.clear()
        if self._of_agent:
            if exchange.label == "DELETE accede_outbox" and self._transaction:
                # A new agent tests its privileges, and rolls this back.
                exchange.label = ""
            self._transaction += self._unsent
            exchange.subject, exchange.local_transaction = self._transaction, self._identity

        def forward() -> None:
            self._flush()
            while not (message := _message(self._database)).startswith(b"Z"):  # ReadyForQuery
                exchange.response += message
            exchange.response += message
            is_idle = message.endswith(b"I")
            exchange.is_step = is_idle and (exchange.is_write or exchange.label == "COMMIT")
            if is_idle:
                self._transaction, self._identity = b"", object()

        if exchange.label:
            self._cross(exchange, forward)
        else:
            forward()
        self._service.sendall(exchange.response)

    def _flush(self) -> None:
        self._database.sendall(self._unsent)
        self._unsent = b""


def label(sql: str) -> str:
    """Such as `UPDATE stock` or `COMMIT`. Empty if nothing is executed, as in a pool's ping."""
    if write := _WRITE.search(_PREPARE.sub("", sql)):
        verb, table = filter(None, write.groups())
        return f"{verb.upper()} {table}"
    verbs = [verb.upper() for verb in re.findall(r"(?:^|;)\s*(\w+)", sql)]
    return "COMMIT" if "COMMIT" in verbs else "+".join(verbs)


def _message(source: socket.socket) -> bytes:
    return exactly(source, 1) + _packet(source)


def _packet(source: socket.socket) -> bytes:
    length = exactly(source, 4)
    return length + exactly(source, int.from_bytes(length, "big") - 4)
