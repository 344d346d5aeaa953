"""The scenarios without a kill. Their orders are checked again at the end, with all others."""

import json
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

from processes import until

from .books import Order
from .checkout import Checkout
from .paths import COMMITTED, DECLINED, UNSAVED, expect, follow
from .server import Request

_DUPLICATES = 8
# An agent awaits no response to its report that the try has ended.
_OF_AN_ACTION = ("Actions/", "Branches/Register card.charge")


def committed_order(checkout: Checkout) -> None:
    order, _ = follow(checkout, COMMITTED)
    _expect_card(checkout, order, "captured")


def declined_card(checkout: Checkout) -> None:
    order, _ = follow(checkout, DECLINED)
    _expect_card(checkout, order)


def sold_out(checkout: Checkout) -> None:
    order = checkout.new_order(product="sold-out")
    expect("the status", checkout.place(order), 409)
    _expect_card(checkout, order)


def failure_after_charge(checkout: Checkout) -> None:
    order, _ = follow(checkout, UNSAVED)
    _expect_card(checkout, order, "voided")


def repeated_key(checkout: Checkout) -> None:
    order, _ = follow(checkout, COMMITTED)
    _expect_first_result(checkout, order)


def reused_key(checkout: Checkout) -> None:
    order, _ = follow(checkout, COMMITTED)
    expect("another amount", checkout.place(replace(order, cents=order.cents + 1)), 422)
    expect("another product", checkout.place(replace(order, product="sold-out")), 422)
    _expect_card(checkout, order, "captured")


class ForgottenKey:
    """In two parts, so that the coordinator's retention passes during other scenarios."""

    def __init__(self, checkout: Checkout) -> None:
        self._checkout = checkout
        self._placed: list[tuple[Order, str]] = []

    def place(self) -> None:
        for _ in range(2):
            order, watch = follow(self._checkout, COMMITTED)
            self._placed.append((order, watch.xid))

    def repeat(self) -> None:
        checkout, ((same, _), (other, xid)) = self._checkout, self._placed
        until("the coordinator to forget", lambda: not checkout.coordinator.remembers(xid))
        _expect_first_result(checkout, same)
        expect("another amount", checkout.place(replace(other, cents=other.cents + 1)), 422)


def concurrent_duplicates(checkout: Checkout) -> None:
    order = checkout.new_order()
    with ThreadPoolExecutor(_DUPLICATES) as customers:
        statuses = set(customers.map(checkout.place, [order] * _DUPLICATES))
    expect("the statuses", statuses, {200, 425}, {200})
    expect("the authorizations", len(checkout.provider.payments(order.id)), 1)


def unsigned_callback(checkout: Checkout) -> None:
    xid, confirm, message = _callbacks(checkout)
    cancel = json.dumps({**json.loads(confirm.body), "direction": "compensate"}).encode()
    _expect_refusal(checkout, xid, "an unsigned cancel", Request(confirm.path, {}, cancel))
    _expect_refusal(checkout, xid, "an altered confirm", replace(confirm, body=cancel))
    unsigned = {k: v for k, v in message.headers.items() if k != "webhook-signature"}
    id_ = message.headers["webhook-id"]
    _expect_refusal(checkout, id_, "an unsigned message", replace(message, headers=unsigned))


def replayed_callback(checkout: Checkout) -> None:
    xid, confirm, message = _callbacks(checkout)
    _expect_refusal(checkout, xid, "a replayed confirm", confirm)
    _expect_refusal(checkout, xid, "a message as a confirm", replace(message, path=confirm.path))


def calls_of_an_action(checkout: Checkout) -> str:
    """Counts an action's calls to the coordinator, and those that wait for an fsync."""
    counts = []
    # Other work can only add fsyncs, so the lowest count is the action's own.
    for _ in range(3):
        exchanges = follow(checkout, COMMITTED, count_fsyncs=True)[1].begun.values()
        calls = [exchange for exchange in exchanges if exchange.label.startswith(_OF_AN_ACTION)]
        counts.append((len(calls), sum(call.fsyncs > 0 for call in calls)))
    total, durable = min(counts)
    expect("the calls that wait for an fsync", durable, 1)
    return f"{total} ({durable} fsync)"


def _callbacks(checkout: Checkout) -> tuple[str, Request, Request]:
    _, watch = follow(checkout, COMMITTED)
    confirm, message = (watch.begun[f"callback {name}"].request for name in ("confirm", "message"))
    assert confirm is not None
    assert message is not None
    return watch.xid, confirm, message


def _expect_refusal(checkout: Checkout, reference: str, what: str, callback: Request) -> None:
    calls = checkout.provider.calls(reference)
    expect(f"the status of {what}", callback.send(checkout.service.url).status, 401)
    expect(f"the provider's calls after {what}", checkout.provider.calls(reference), calls)


def _expect_first_result(checkout: Checkout, order: Order) -> None:
    expect("the status of the duplicate", checkout.place(order), 200)
    expect("the different payments in the responses", len(order.acknowledged), 1)
    _expect_card(checkout, order, "captured")


def _expect_card(checkout: Checkout, order: Order, *states: str) -> None:
    payments = checkout.provider.payments(order.id)
    expect(f"the payments of {order.id}", tuple(payment.state for payment in payments), states)
