"""The front, where customers place orders."""

import os
from http import HTTPStatus
from typing import Any

import accede
import accede.requests
import requests

from shop.web import OrderRequest, RefusalError, routes

PATIENCE_MS = 20_000
CALL_TIMEOUT_S = 60

coordinator = accede.Coordinator(os.environ["COORDINATOR"])


def place(order: OrderRequest) -> dict[str, object]:
    """Commits in all three services, or in none."""
    timeout = (order["patience_ms"] or PATIENCE_MS) / 1000
    try:
        with accede.transaction("place-order", timeout=timeout, coordinator=coordinator) as xid:
            steps, paid = Steps(order), 0
            for item in order["items"]:
                paid += item["count"] * steps.run("stock", {"user": order["user"], **item})
            order_id = steps.run("order", {**order, "paid": paid})
            steps.run("account", {"user": order["user"], "paid": paid})
    except (accede.BeginError, accede.RolledBackError, requests.RequestException) as error:
        raise RefusalError(HTTPStatus.SERVICE_UNAVAILABLE, str(error)) from error
    except accede.OutcomeUnknownError as error:
        # Not 503: the order may exist, so the customer must not simply repeat it.
        raise RefusalError(HTTPStatus.GATEWAY_TIMEOUT, str(error)) from error
    return {"order": order_id, "xid": xid, "paid": paid}


class Steps:
    """Calls the services. The order's observer is notified of each step and can pause the order."""

    def __init__(self, order: OrderRequest) -> None:
        self.order = order
        self.done = 0

    def run(self, service: str, body: dict[str, Any]) -> int:
        number = int(post(os.environ[f"{service.upper()}_URL"], body))
        self.done += 1
        if observer := self.order["observer"]:
            step = {"xid": accede.current_xid(), "name": service, "number": self.done}
            # The observer takes no part in the transaction.
            with accede.local():
                post(f"{observer}/reached", {"reference": self.order["reference"], **step})
        return number


def post(url: str, body: dict[str, Any]) -> str:
    """Sends the current transaction's XID along. Any error status rolls that transaction back."""
    with accede.requests.install(requests.Session()) as session:
        # The services are local, whatever HTTP_PROXY says.
        session.trust_env = False
        answer = session.post(url, json=body, timeout=CALL_TIMEOUT_S)
    if not answer.ok:
        raise RefusalError(answer.status_code, answer.text)
    return answer.text


urlpatterns = routes("place", place)
