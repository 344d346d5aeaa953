"""`Actions`: a service's actions, and the URL at which the coordinator calls them back."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, ClassVar, Protocol, overload
from urllib.parse import urlsplit

from .._calls.headers import action_bases, action_names
from .._context.waiting import seconds
from .._coordinator.client import Coordinator
from .action import Action
from .callback_servers import AsgiApp, WsgiApp
from .handlers import Call
from .remote_work import base_url, check_name
from .verifier import Verifier


@dataclass(frozen=True)
class Endpoint:
    url: str
    verifier: Verifier


class _Definer(Protocol):
    @overload
    def __call__[Input, Result](
        self, run: Callable[[Call, Input], Result], /
    ) -> Action[Input, Result]: ...
    @overload
    def __call__[Result](self, run: Callable[[Call], Result], /) -> Action[None, Result]: ...


class Actions:
    """A service's actions. Serve `asgi()`, `wsgi()` or `django_view` below `url`.

    `url` is where the coordinator reaches any instance of the service. `secret` is the one with
    which it signs calls to that URL, or a list during a rotation. `coordinator` replaces
    ACCEDE_COORDINATOR for transactions that began elsewhere.
    """

    _override: ClassVar[Callable[[Actions], Endpoint] | None] = None
    """Set while a test environment serves all actions."""

    def __init__(
        self, url: str, *, secret: str | Iterable[str], coordinator: Coordinator | None = None
    ) -> None:
        self._own_endpoint = Endpoint(base_url(url), Verifier(secret))
        action_bases.add(urlsplit(self._own_endpoint.url).path)
        self._coordinator = coordinator
        self._defined: dict[str, Action[Any, Any]] = {}
        self._loop: asyncio.AbstractEventLoop | None = None
        """Where an action was last called, and so where a test's pools and clients work."""

    def action(self, name: str, *, timeout: float | timedelta = 30) -> _Definer:
        """Decorates an action's `run`, a function of a `Call` and an optional input.

        The input and the result are JSON. `timeout` does not interrupt `run`. It is how long a
        cancel waits for it.
        """
        check_name(name)
        limit = seconds("the action's timeout", timeout, 0.001)

        def define(run: Callable[..., Any], /) -> Action[Any, Any]:
            if name in self._defined:
                raise ValueError(f"action {name!r} is defined twice; give each its own name")
            self._defined[name] = Action(self, name, limit, run)
            action_names.add(name)
            return self._defined[name]

        return define

    def asgi(self) -> Callable[..., Awaitable[None]]:
        """The callbacks' handler as an ASGI application. Synchronous handlers run in threads."""
        return AsgiApp(self)

    def wsgi(self) -> Callable[..., Iterable[bytes]]:
        """The same for WSGI. Each run of an asynchronous handler gets a new event loop."""
        return WsgiApp(self)

    @property
    def django_view(self) -> Callable[..., Any]:
        """The same as a view, which is exempt from CSRF, login and ATOMIC_REQUESTS."""
        from ..django._actions import view_of

        return view_of(self)

    def _endpoint(self) -> Endpoint:
        return Actions._override(self) if Actions._override else self._own_endpoint
