"""Middleware for Flask and other WSGI applications."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any

from ._context import Resumable
from ._errors import InvalidXidError
from ._headers import REFUSAL_TYPE, read_environ

__all__ = ["XidMiddleware"]


class XidMiddleware:
    """Runs each request, and its streaming body, in the transaction that its headers name.

    Invalid headers get a 400. With `strict`, so does a request without a transaction, unless its
    method is GET, HEAD, OPTIONS or TRACE.
    """

    def __init__(self, app: Callable[..., Iterable[bytes]], *, strict: bool = False) -> None:
        self._app, self._strict = app, strict

    def __call__(
        self, environ: dict[str, Any], start_response: Callable[..., Any]
    ) -> Iterable[bytes]:
        try:
            scope = Resumable(read_environ(environ, self._strict))
        except InvalidXidError as error:
            start_response("400 Bad Request", [("Content-Type", REFUSAL_TYPE)])
            return [str(error).encode()]
        with scope:
            body = self._app(environ, start_response)
        # Servers recognize these types, to set Content-Length or to use sendfile.
        if type(body) in (list, tuple, environ.get("wsgi.file_wrapper")):
            return body
        return _Body(body, scope)


class _Body:
    def __init__(self, body: Iterable[bytes], scope: Resumable) -> None:
        self._body, self._scope = body, scope

    def __iter__(self) -> Iterator[bytes]:
        return self._scope.iterate(self._body)

    def close(self) -> None:
        if close := getattr(self._body, "close", None):
            with self._scope:
                close()
