"""Relays the service's calls to the coordinator and the provider, and its callbacks."""

import json
from collections.abc import Callable

from .server import Reply, Request, Server
from .watch import BEGIN, Crossing, Exchange, Peer

_DIRECTIONS = {"confirm": "confirm", "compensate": "cancel"}


def start(peer: Peer, send: Callable[[Request], Reply], cross: Crossing) -> str:
    """Returns the relay's URL."""

    def relay(request: Request) -> Reply:
        label = _label(peer, request)
        exchange = Exchange(peer, label, request, is_step=not label.endswith("GetOutcome"))
        if peer != "coordinator":
            exchange.subject = request.body
        reply = Reply(0, b"")

        def forward() -> None:
            nonlocal reply
            reply = send(request)
            exchange.response = reply.body
            if label == BEGIN and reply.status == 200:
                exchange.xid = f"{int(json.loads(reply.body)['xid']):016x}"

        cross(exchange, forward)
        return reply

    return Server(relay).url


def _label(peer: Peer, request: Request) -> str:
    if peer != "callback":
        return request.path.removeprefix("/").removeprefix("accede.v1.")
    if request.path.startswith("/events/"):
        return "message"
    return _DIRECTIONS[json.loads(request.body)["direction"]]
