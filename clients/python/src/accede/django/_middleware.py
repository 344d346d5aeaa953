"""Runs Django's requests in their callers' transactions."""

import copy
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import suppress
from typing import Any

from asgiref.sync import async_to_sync, iscoroutinefunction, markcoroutinefunction, sync_to_async
from django.apps import apps
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.http import HttpRequest, HttpResponse, HttpResponseBadRequest

from .._calls.body import BufferedBody
from .._calls.headers import (
    REFUSAL_TYPE,
    lost_marks,
    read_environ,
    refusal_marks,
    showing_onward_id,
)
from .._calls.permits import Refusal, ask_permit, ask_permit_async, is_served_further_out
from .._calls.response import BufferedResponse, Verdict
from .._context.scope import Resumable, Scope
from .._errors import InvalidXidError


class XidMiddleware:
    """Runs each request in the transaction that its headers name.

    Under an XID, a success becomes a 424 if the request's work is not in the transaction. A repeat
    of a call that may have written gets a 424, and does not run.

    Invalid headers get a 400. With the setting `ACCEDE_STRICT`, so does a request without a
    transaction, unless its method is GET, HEAD, OPTIONS or TRACE. Other requests without one are
    ordinary, unless `ACCEDE_LOCAL_BY_DEFAULT` is False.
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
        self._local_by_default = getattr(settings, "ACCEDE_LOCAL_BY_DEFAULT", True)
        self._is_async = iscoroutinefunction(get_response)
        if self._is_async:
            markcoroutinefunction(self)

    def __call__(self, request: HttpRequest) -> Any:
        try:
            scope = read_environ(request.META, self._strict, self._local_by_default)
        except InvalidXidError as error:
            refusal = HttpResponseBadRequest(
                str(error), content_type=REFUSAL_TYPE, headers=dict(refusal_marks(error))
            )
            return _ready(refusal) if self._is_async else refusal
        if is_served_further_out(scope):
            return self._get_response(request)
        if scope.call_id:
            # Earlier middleware may have made Django cache them, with the caller's id.
            vars(request).pop("headers", None)
        scope.ends_synchronously = not self._is_async
        respond = self._respond_async if self._is_async else self._respond
        return respond(request, scope)

    def _respond(self, request: HttpRequest, scope: Scope) -> Any:
        if refusal := ask_permit(scope):
            return _refuse_call(refusal)
        response = None
        try:
            with (steps := Resumable(scope)), showing_onward_id(request.META, scope):
                response = _with_body_in(steps, scope, self._get_response(request))
            if scope.xid:
                _Exchange(scope, response).hold(is_asgi=hasattr(request, "scope"))
            elif scope.is_lost:
                _mark_lost(scope, response)
            return response
        except BaseException as error:
            Verdict(scope).abort(error)
            raise
        finally:
            _leave(scope, response)

    async def _respond_async(self, request: HttpRequest, scope: Scope) -> Any:
        if refusal := await ask_permit_async(scope):
            return _refuse_call(refusal)
        response = None
        try:
            with (steps := Resumable(scope)), showing_onward_id(request.META, scope):
                response = _with_body_in(steps, scope, await self._get_response(request))
            if scope.xid:
                await _Exchange(scope, response).hold_async()
            elif scope.is_lost:
                _mark_lost(scope, response)
            return response
        except BaseException as error:
            await Verdict(scope).abort_async(error)
            raise
        finally:
            _leave(scope, response)


class _Exchange:
    """Holds the response of a request under an XID, and changes it in place.

    Under ASGI, a synchronous middleware further in makes this one synchronous too. So a body is
    read according to its own kind.
    """

    def __init__(self, scope: Scope, response: Any) -> None:
        self._response, self._buffered = response, BufferedResponse(scope)
        self._body = BufferedBody(self._buffered)
        self._buffered.start(response.status_code, response.items())

    def hold(self, is_asgi: bool) -> None:
        if not _has_code_in_body(self._response):
            self._apply(self._buffered.finish())
        elif not self._response.is_async:
            self._hold_body(self._response.streaming_content)
        elif is_asgi:
            async_to_sync(self._hold_async_body)(self._response.streaming_content)
        else:
            # No event loop outlives one step here, so Django reads such a body as a whole.
            self._hold_body(_lazily(copy.copy(self._response)))

    async def hold_async(self) -> None:
        if not _has_code_in_body(self._response):
            self._apply(await self._buffered.finish_async(wait=True))
        elif self._response.is_async:
            await self._hold_async_body(self._response.streaming_content)
        else:
            await sync_to_async(self._hold_body)(self._response.streaming_content)

    def _hold_body(self, content: Iterator[bytes]) -> None:
        try:
            self._buffered.note_produced()
            self._body.read(content)
        except Exception as error:
            self._fail(error)
            return
        self._response.streaming_content = self._body.stream(content)
        self._apply(self._buffered.finish())

    async def _hold_async_body(self, content: AsyncIterator[bytes]) -> None:
        try:
            await self._buffered.note_produced_async()
            has_ended = await self._body.read_async(content)
        except Exception as error:
            self._fail(error)
            return
        self._response.streaming_content = self._body.stream_async(content)
        self._apply(await self._buffered.finish_async(wait=has_ended))

    def _fail(self, error: Exception) -> None:
        if not self._buffered.is_success:
            raise error
        self._apply(self._buffered.fail(error))

    def _apply(self, refusal: str | None) -> None:
        self._buffered.is_released, response = True, self._response
        if refusal is not None:
            self._replace(refusal)
        for name, value in self._buffered.own_headers:
            response[name] = value

    def _replace(self, refusal: str) -> None:
        response = self._response
        own = self._body.whole if response.streaming else response.content
        headers, body = self._buffered.replacement(refusal, own)
        # A new response would not close the files and generators of this one.
        response.status_code, response.reason_phrase = 424, "Failed Dependency"
        response.cookies.clear()
        for name in list(response.headers):
            del response[name]
        for name, value in headers:
            response[name] = value
        if response.streaming:
            response.streaming_content = _one_chunk(body) if response.is_async else [body]
        else:
            response.content = body


def _mark_lost(scope: Scope, response: Any) -> None:
    for name, value in lost_marks(scope):
        response[name] = value


def _refuse_call(refusal: Refusal) -> HttpResponse:
    return HttpResponse(refusal.text, REFUSAL_TYPE, refusal.status, headers=dict(refusal.headers))


async def _ready(response: HttpResponseBadRequest) -> HttpResponseBadRequest:
    return response


async def _one_chunk(chunk: bytes) -> AsyncIterator[bytes]:
    yield chunk


def _lazily(chunks: Iterable[bytes]) -> Iterator[bytes]:
    yield from chunks


def _has_code_in_body(response: Any) -> bool:
    # Wrapping a file would keep the server from using sendfile.
    return response.streaming and not getattr(response, "file_to_stream", None)


def _leave(scope: Scope, response: Any) -> None:
    scope.is_finished = scope.xid is not None
    # Otherwise the request goes on until its response is closed.
    if response is None or not _has_code_in_body(response):
        scope.end()


def _with_body_in(steps: Resumable, scope: Scope, response: Any) -> Any:
    if not _has_code_in_body(response):
        return response
    body, closers = response.streaming_content, response._resource_closers

    # A generator's `finally` runs here if the client goes away.
    def close_in_scope() -> None:
        try:
            with steps:
                for close in closers:
                    # As in Django's own `close`.
                    with suppress(Exception):
                        close()
        finally:
            scope.end()

    # Not all of `response.close`, whose `request_finished` must come after the scope's end.
    response.streaming_content = (steps.iterate_async if response.is_async else steps.iterate)(body)
    response._resource_closers = [close_in_scope]
    return response
