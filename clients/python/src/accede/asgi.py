"""Middleware for FastAPI, Starlette and other ASGI applications."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from ._context import Scope, entered
from ._errors import InvalidXidError
from ._headers import REFUSAL_TYPE, read_headers

__all__ = ["XidMiddleware"]


class XidMiddleware:
    """Runs each request, and its streaming body, in the transaction that its headers name.

    Invalid headers get a 400. With `strict`, so does a request without a transaction, unless its
    method is GET, HEAD, OPTIONS or TRACE. WebSockets run outside any transaction.
    """

    def __init__(self, app: Callable[..., Awaitable[None]], *, strict: bool = False) -> None:
        self._app, self._strict = app, strict

    async def __call__(
        self, scope: Mapping[str, Any], receive: Any, send: Callable[[Any], Awaitable[None]]
    ) -> None:
        try:
            own = self._read(scope) if scope["type"] == "http" else Scope()
        except InvalidXidError as error:
            headers = [(b"content-type", REFUSAL_TYPE.encode())]
            await send({"type": "http.response.start", "status": 400, "headers": headers})
            await send({"type": "http.response.body", "body": str(error).encode()})
            return
        # Also without an XID: a server may hand on the context of a connection's previous request.
        with entered(own):
            await self._app(scope, receive, send)

    def _read(self, request: Mapping[str, Any]) -> Scope:
        def header(name: str) -> str | None:
            values = [value for key, value in request["headers"] if key.lower() == name.encode()]
            return b",".join(values).decode("latin-1") if values else None

        return read_headers(header, request["method"], self._strict)
