"""The other company, to which each handler of the service's actions reports."""

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

import web


@dataclass(frozen=True)
class Event:
    handler: str
    key: str
    input: Any
    result: str | None
    results: dict[str, str]

    @property
    def xid(self) -> str:
        return self.key.partition("-")[0]


class Provider:
    def __init__(self, peer: web.Peer) -> None:
        self.url = peer.route(self._respond)
        self.events: list[Event] = []
        """In the order in which the handlers have ended."""
        self.reactions: dict[str, Callable[[Event], str | int]] = {}
        """By handler. Each returns a result, or the status of an error."""

    def handlers(self) -> list[str]:
        return [event.handler for event in self.events]

    def cancels(self) -> list[tuple[Any, str | None]]:
        return [(event.input, event.result) for event in self.events if event.handler == "cancel"]

    def reset(self) -> None:
        self.events.clear()
        self.reactions.clear()

    def _respond(self, headers: Mapping[str, str], body: bytes) -> int | web.Response:
        event = Event(**json.loads(body))
        react = self.reactions.get(event.handler)
        outcome = react(event) if react else "done"
        self.events.append(event)
        return outcome if isinstance(outcome, int) else web.json_response(outcome)
