"""The way from the service to the coordinators, on which a scenario can lose or change calls."""

import http.client
import json
from collections.abc import Callable, Mapping
from typing import Any

import web

Json = dict[str, Any]
Forward = Callable[[Json], web.Response]
Interference = Callable[[Json, Forward], web.Response]

_NO_RESPONSE = web.Response(0, b"")


class Network:
    """Methods are named as in `Actions/End`."""

    def __init__(self) -> None:
        self.interferences: dict[str, Interference] = {}
        self.log: list[tuple[str, Json]] = []
        """The method and the response of each call that has reached a coordinator."""

    def to(self, member: str) -> str:
        """Returns the URL at which the service reaches a member."""
        return _Relay(self, member).url

    def responses(self, method: str) -> list[Json]:
        return [response for called, response in self.log if called == method]

    def lose_next_response(self, method: str) -> None:
        def lose(request: Json, forward: Forward) -> web.Response:
            self.interferences.pop(method, None)
            forward(request)
            return _NO_RESPONSE

        self.interferences[method] = lose

    def lose_requests(self, method: str) -> None:
        self.interferences[method] = lambda request, forward: _NO_RESPONSE

    def refuse(self, method: str) -> None:
        """Unlike silence, this fails the call at once."""
        refusal = web.json_response({"refusal": None, "message": "not allowed"}, 403)
        self.interferences[method] = lambda request, forward: refusal

    def reset(self) -> None:
        self.interferences.clear()
        self.log.clear()


class _Relay(web.Peer):
    def __init__(self, network: Network, member: str) -> None:
        self._network, self._member = network, member
        super().__init__()

    def respond(self, path: str, headers: Mapping[str, str], body: bytes) -> web.Response:
        method = path.removeprefix("/accede.v1.")
        own = {name: value for name, value in headers.items() if name.startswith("accede-")}

        def forward(request: Json) -> web.Response:
            try:
                response = web.post(self._member + path, json.dumps(request).encode(), own)
                answer = json.loads(response.body)
            except OSError, ValueError, http.client.HTTPException:
                return _NO_RESPONSE
            self._network.log.append((method, answer))
            return web.json_response(answer, response.status)

        interfere = self._network.interferences.get(method)
        request = json.loads(body)
        return interfere(request, forward) if interfere else forward(request)
