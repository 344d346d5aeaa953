"""The shop's HTTP conventions. examples/README.md lists the statuses."""

import json
from collections.abc import Callable
from dataclasses import dataclass
from http import HTTPStatus
from typing import TypedDict

from django.http import HttpRequest, HttpResponse, JsonResponse
from django.urls import URLPattern, path
from django.views.decorators.http import require_POST


class Item(TypedDict):
    product: int
    count: int


class OrderRequest(TypedDict):
    """What the customer sends, with `paid` added by the front."""

    reference: str
    user: int
    items: list[Item]
    observer: str
    patience_ms: int
    paid: int


@dataclass
class RefusalError(Exception):
    """An error with the HTTP status to return."""

    status: int
    text: str

    def __str__(self) -> str:
        return self.text


def routes(route: str, handle: Callable[[OrderRequest], object]) -> list[URLPattern]:
    """Serves a function that takes and returns JSON, and a health check."""

    @require_POST
    def view(request: HttpRequest) -> HttpResponse:
        try:
            return JsonResponse(handle(_parse(request.body)), safe=False)
        except RefusalError as refusal:
            return HttpResponse(refusal.text, status=refusal.status, content_type="text/plain")

    return [path(route, view), path("health", lambda _: HttpResponse())]


def _parse(body: bytes) -> OrderRequest:
    try:
        given = json.loads(body)
        order = OrderRequest(
            reference=str(given["reference"]),
            user=int(given["user"]),
            items=[Item(product=int(i["product"]), count=int(i["count"])) for i in given["items"]],
            observer=str(given.get("observer", "")),
            patience_ms=int(given.get("patience_ms", 0)),
            paid=int(given.get("paid", 0)),
        )
    except (ValueError, KeyError, TypeError) as error:
        text = f"expected JSON with a reference, a user and items: {error!r}"
        raise RefusalError(HTTPStatus.BAD_REQUEST, text) from error
    if not order["items"] or not order["reference"].isprintable() or order["patience_ms"] < 0:
        text = "an order needs items, a printable reference, and no negative patience_ms"
        raise RefusalError(HTTPStatus.BAD_REQUEST, text)
    return order
