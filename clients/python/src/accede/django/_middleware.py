"""Runs Django's requests in their callers' transactions."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from typing import Any

from asgiref.sync import iscoroutinefunction, markcoroutinefunction
from django.apps import apps
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.http import HttpRequest, HttpResponseBadRequest

from .._context import Resumable
from .._errors import InvalidXidError
from .._headers import REFUSAL_TYPE, read_environ


class XidMiddleware:
    """Runs each request, and its streaming body, in the transaction that its headers name.

    Invalid headers get a 400. With the setting `ACCEDE_STRICT = True`, so does a request without a
    transaction, unless its method is GET, HEAD, OPTIONS or TRACE.
    """

    sync_capable = True
    async_capable = True

    def __init__(self, get_response: Callable[[HttpRequest], Any]) -> None:
        if not apps.is_installed("accede.django"):
            raise ImproperlyConfigured(
                'add "accede.django" to INSTALLED_APPS; without it, no query joins a transaction'
            )
        self._get_response = get_response
        self._strict = getattr(settings, "ACCEDE_STRICT", False)
        self._is_async = iscoroutinefunction(get_response)
        if self._is_async:
            markcoroutinefunction(self)

    def __call__(self, request: HttpRequest) -> Any:
        try:
            scope = Resumable(read_environ(request.META, self._strict))
        except InvalidXidError as error:
            refusal = HttpResponseBadRequest(str(error), content_type=REFUSAL_TYPE)
            return _ready(refusal) if self._is_async else refusal
        if self._is_async:
            return self._respond_async(request, scope)
        with scope:
            return _with_body_in(scope, self._get_response(request))

    async def _respond_async(self, request: HttpRequest, scope: Resumable) -> Any:
        with scope:
            return _with_body_in(scope, await self._get_response(request))


async def _ready(response: HttpResponseBadRequest) -> HttpResponseBadRequest:
    return response


def _with_body_in(scope: Resumable, response: Any) -> Any:
    # Wrapping a file would keep the server from using sendfile.
    if not response.streaming or getattr(response, "file_to_stream", None):
        return response
    body, close = response.streaming_content, response.close

    # A generator's `finally` runs here if the client goes away.
    def close_in_scope() -> None:
        with scope:
            close()

    response.streaming_content = _iterate(scope, body) if response.is_async else scope.iterate(body)
    response.close = close_in_scope
    return response


async def _iterate(scope: Resumable, body: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    while True:
        with scope:
            try:
                chunk = await body.__anext__()
            except StopAsyncIteration:
                return
        yield chunk
