"""A fake provider of card payments and email, which keeps a ledger."""

import json
import threading
from dataclasses import dataclass, replace
from typing import Any, Literal

from .server import Reply, Request

CARD_LIMIT_CENTS = 100_000

_Response = tuple[int, dict[str, str]]


@dataclass(frozen=True)
class Payment:
    id: str
    order: str
    cents: int
    state: Literal["authorized", "captured", "voided"]


class Provider:
    """Every call is idempotent by its reference.

    Like a real provider, it forgets a void for a reference that it has never seen. So an
    authorization that is overtaken by its void stays on the card.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._payments: dict[str, Payment] = {}
        self._emails: dict[str, str] = {}
        self._references: list[str] = []
        self.refusals: list[str] = []
        """The calls that a correct checkout never makes, such as a capture after a void."""

    def payments(self, order: str) -> list[Payment]:
        with self._lock:
            return [payment for payment in self._payments.values() if payment.order == order]

    def emails(self, order: str) -> int:
        with self._lock:
            return list(self._emails.values()).count(order)

    def calls(self, prefix: str) -> int:
        """Counts the calls whose reference begins with the prefix, including duplicates."""
        with self._lock:
            return sum(reference.startswith(prefix) for reference in self._references)

    def handle(self, request: Request) -> Reply:
        with self._lock:
            try:
                status, response = self._call(request.path, json.loads(request.body))
            except (KeyError, TypeError, ValueError) as error:
                status, response = 400, {"error": f"a malformed request: {error!r}"}
            if status not in (200, 402):
                self.refusals.append(f"{request.path} {request.body!r}: {response['error']}")
        return Reply(status, json.dumps(response).encode())

    def _call(self, path: str, fields: dict[str, Any]) -> _Response:
        reference = fields["reference"]
        self._references.append(str(reference))
        if path == "/authorize":
            return self._authorize(reference, fields["order"], fields["cents"])
        if path == "/capture":
            return self._close(reference, "captured")
        if path == "/void":
            return self._close(reference, "voided") if reference in self._payments else (200, {})
        if path == "/email":
            self._emails.setdefault(reference, fields["order"])
            return 200, {}
        return 404, {"error": "no such call"}

    def _authorize(self, reference: str, order: str, cents: int) -> _Response:
        if cents > CARD_LIMIT_CENTS:
            return 402, {"error": "the card was declined"}
        new = Payment(f"pay_{len(self._payments) + 1}", order, cents, "authorized")
        payment = self._payments.setdefault(reference, new)
        if (payment.order, payment.cents) != (order, cents):
            return 409, {"error": "the reference belongs to another payment"}
        return 200, {"id": payment.id}

    def _close(self, reference: str, state: Literal["captured", "voided"]) -> _Response:
        payment = self._payments.get(reference)
        if payment is None:
            return 404, {"error": "no such payment"}
        if payment.state not in ("authorized", state):
            return 409, {"error": f"the payment is already {payment.state}"}
        self._payments[reference] = replace(payment, state=state)
        return 200, {}
