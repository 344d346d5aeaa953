"""Finds the exchanges in a Rust service's sessions with the coordinator.

The numbers are those of transactions.proto and branches.proto in proto/proto/accede/v1.
"""

from collections.abc import Hashable
from dataclasses import dataclass

from .protobuf import Fields
from .watch import BEGIN, Exchange

_TAG, _OPEN, _REGISTER, _ORDER, _FINISHED = 1, 2, 3, 7, 8
_AT, _TCC, _MESSAGE = 1, 3, 6
_COMMIT, _ROLL_BACK = 1, 2

# The labels of the requests, by their field. The others are polls and reports.
_TRANSACTIONS = {3: BEGIN, 5: "Transactions/RollBack", 13: "Keys/Claim", 14: "Keys/Commit"}
_BRANCHES = {
    _REGISTER: "Branches/Register",
    5: "Branches/Done",
    6: "Branches/Withdraw",
    7: "Branches/Doom",
    14: "Branches/Publish",
}
# Phase-two orders do the work of the other languages' callbacks, and of their proxy.
_ORDERS = {
    (_TCC, _COMMIT): "confirm",
    (_TCC, _ROLL_BACK): "cancel",
    (_MESSAGE, _COMMIT): "message",
    (_AT, _COMMIT): "cleanup",
    (_AT, _ROLL_BACK): "undo",
}


@dataclass(frozen=True)
class Meaning:
    """What a message is to the test. Most are nothing."""

    begins: Exchange | None = None
    key: Hashable = None
    """The same in a request and its response. Absent if a request gets no response."""


class Session:
    """One gRPC stream, which may also turn out to be a call without exchanges."""

    def __init__(self) -> None:
        self._labels: dict[int, str] | None = None

    def of_service(self, message: bytes) -> Meaning:
        fields = Fields(message)
        if self._labels is None:
            self._labels = _labels(fields)
        if self._labels is _BRANCHES and _FINISHED in fields.delimited:
            return Meaning(key=_branch(fields.message(_FINISHED)))
        for field in self._labels.keys() & fields.delimited.keys():
            exchange, body = Exchange("coordinator", self._labels[field]), fields.message(field)
            xid = _xid(body)
            if exchange.label == BEGIN:
                exchange.xid = xid
                return Meaning(exchange)
            if field == _REGISTER:
                exchange.label += f" {body.delimited[3].decode()}"
            exchange.subject = message + xid.encode()
            return Meaning(exchange, fields.number(_TAG) or None)
        return Meaning()

    def of_coordinator(self, message: bytes) -> Meaning:
        fields = Fields(message)
        if self._labels is _BRANCHES and _ORDER in fields.delimited:
            order = fields.message(_ORDER)
            label = _ORDERS.get((order.number(4), order.number(5)), "other order")
            subject = message + _xid(order).encode()
            return Meaning(Exchange("callback", label, subject=subject), _branch(order))
        return Meaning(key=fields.number(_TAG) if self._labels else None)


def _labels(first: Fields) -> dict[int, str]:
    """Tells the sessions apart by their first request, because their paths are compressed."""
    try:
        opening = first.message(_OPEN)
    except ValueError:
        return {}
    # Both have the id of the process, but only an agent lists resources.
    if first.delimited.keys() != {_OPEN} or not opening.number(2):
        return {}
    return _BRANCHES if 3 in opening.delimited else _TRANSACTIONS


def _xid(message: Fields) -> str:
    return f"{message.number(1):016x}"


def _branch(message: Fields) -> tuple[str, int]:
    return _xid(message), message.number(2)
