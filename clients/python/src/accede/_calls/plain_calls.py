"""Keeps a client that is not hooked from leaving writes behind in another service.

Its requests say that they have lost their XID, so such a service refuses to write, and marks its
response. They never get the XID, which would reach other companies too.
"""

import functools
from collections.abc import Container, Iterator
from contextlib import contextmanager
from typing import Any

from .._context.scope import Scope, current_scope
from .._imports import when_imported
from .headers import LOST, ROLLBACK_ONLY, names_transaction
from .outgoing import http_name

_NAME, _VALUE = LOST


def _is_watched(scope: Scope) -> bool:
    return bool(scope.live_xid) or (scope.is_lost and not scope.is_over)


def _is_plain(request_headers: Container[str]) -> bool:
    return _is_watched(current_scope()) and not names_transaction(request_headers)


def _heed(method: object, url: object, response_headers: Container[str]) -> None:
    if ROLLBACK_ONLY in response_headers:
        current_scope().roll_back_only(
            f"the call {http_name(method, url)} had no XID, so that service refused its write; "
            "hook the client, or make the call in accede.local"
        )


@when_imported("http.client")
def _hook_standard_library(module: Any) -> None:
    """This is beneath urllib, urllib3 and requests."""
    connection_class = module.HTTPConnection
    plain_end, plain_get = connection_class.endheaders, connection_class.getresponse

    @functools.wraps(plain_end)
    def endheaders(connection: Any, *args: Any, **kwargs: Any) -> None:
        connection._accede_call = None
        if _is_watched(current_scope()) and connection._buffer:
            first, *lines = (line.decode("latin-1") for line in connection._buffer)
            names = {line.partition(":")[0].lower() for line in lines}
            if not names_transaction(names):
                method, target, *_ = first.split(" ")
                connection._accede_call = method, _url_of(connection, target)
                if _NAME not in names:
                    connection.putheader(_NAME, _VALUE)
        plain_end(connection, *args, **kwargs)

    @functools.wraps(plain_get)
    def getresponse(connection: Any) -> Any:
        response = plain_get(connection)
        if (call := getattr(connection, "_accede_call", None)) and _is_watched(current_scope()):
            method, url = call
            _heed(method, url, response.headers)
        return response

    connection_class.endheaders, connection_class.getresponse = endheaders, getresponse


def _url_of(connection: Any, target: str) -> str:
    """A request to an HTTP proxy names the whole URL itself."""
    scheme = "https" if connection.default_port == 443 else "http"
    host = f"[{connection.host}]" if ":" in connection.host else connection.host
    return f"{scheme}://{host}:{connection.port}{target}" if target.startswith("/") else target


@when_imported("httpx._client")
@when_imported("httpx2._client")
def _hook_httpx(module: Any) -> None:
    plain_send = module.Client._send_single_request
    plain_send_async = module.AsyncClient._send_single_request

    def send(client: Any, request: Any) -> Any:
        if not _is_plain(request.headers):
            return plain_send(client, request)
        with _saying_lost(request.headers):
            response = plain_send(client, request)
        _heed(request.method, request.url, response.headers)
        return response

    async def send_async(client: Any, request: Any) -> Any:
        if not _is_plain(request.headers):
            return await plain_send_async(client, request)
        with _saying_lost(request.headers):
            response = await plain_send_async(client, request)
        _heed(request.method, request.url, response.headers)
        return response

    module.Client._send_single_request = send
    module.AsyncClient._send_single_request = send_async


@contextmanager
def _saying_lost(headers: Any) -> Iterator[None]:
    """The application may send the same request again, outside the transaction."""
    had_header = _NAME in headers
    headers[_NAME] = _VALUE
    try:
        yield
    finally:
        if not had_header:
            headers.pop(_NAME, None)


@when_imported("aiohttp.client_reqrep")
def _hook_aiohttp(module: Any) -> None:
    plain_send, plain_start = module.ClientRequest.send, module.ClientResponse.start

    @functools.wraps(plain_send)
    async def send(request: Any, *args: Any, **kwargs: Any) -> Any:
        if _is_plain(request.headers):
            request.headers[_NAME] = _VALUE
        return await plain_send(request, *args, **kwargs)

    @functools.wraps(plain_start)
    async def start(response: Any, *args: Any, **kwargs: Any) -> Any:
        result = await plain_start(response, *args, **kwargs)
        if _is_plain(response.request_info.headers):
            _heed(response.method, response.url, response.headers)
        return result

    module.ClientRequest.send, module.ClientResponse.start = send, start
