"""Serves the actions' callbacks as a WSGI or an ASGI application."""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from .._transactions.hook import clean_up_thread
from .callback import MAX_BODY_BYTES, Request, respond, respond_async
from .handlers import Awaiter

if TYPE_CHECKING:
    from .registry import Actions


class WsgiApp:
    def __init__(self, actions: Actions, awaiter: Awaiter | None = None) -> None:
        self._actions, self._awaiter = actions, awaiter

    def __call__(self, environ: dict[str, Any], start_response: Callable[..., Any]) -> list[bytes]:
        request = wsgi_request(environ, lambda: _read(environ))
        try:
            response = respond(self._actions, request, self._awaiter)
        finally:
            clean_up_thread()
        start_response(f"{response.status.value} {response.status.phrase}", response.headers)
        return [response.body]


def wsgi_request(environ: Mapping[str, Any], read: Callable[[], bytes | None]) -> Request:
    headers = {
        name[5:].lower().replace("_", "-"): value
        for name, value in environ.items()
        if name.startswith("HTTP_WEBHOOK_")
    }
    body = read() if _length(environ) <= MAX_BODY_BYTES else None
    fits = body is not None and len(body) <= MAX_BODY_BYTES
    return Request(environ["REQUEST_METHOD"], headers, body if fits else None)


def _length(environ: Mapping[str, Any]) -> int:
    text = str(environ.get("CONTENT_LENGTH"))
    return int(text) if text.isdecimal() else 0


def _read(environ: Mapping[str, Any]) -> bytes:
    # Inside a Flask view, a hook may have read the stream, and Werkzeug then has the body.
    if request := environ.get("werkzeug.request"):
        return bytes(request.get_data())
    # A chunked body has no length. Unless the server marks its end, reading on would block.
    left = _length(environ) or (MAX_BODY_BYTES + 1 if environ.get("wsgi.input_terminated") else 0)
    body = b""
    while len(body) < left and (chunk := environ["wsgi.input"].read(left - len(body))):
        body += chunk
    return body


class AsgiApp:
    """An instance and not a function, which Starlette's routes would take for an endpoint."""

    def __init__(self, actions: Actions) -> None:
        self._actions = actions

    async def __call__(self, scope: Mapping[str, Any], receive: Any, send: Any) -> None:
        if scope["type"] != "http":
            return
        body, has_more = bytearray(), True
        while has_more and len(body) <= MAX_BODY_BYTES:
            message = await receive()
            if message["type"] == "http.disconnect":
                return
            body += message.get("body", b"")
            has_more = message.get("more_body", False)
        headers = {
            name.decode("latin-1").lower(): value.decode("latin-1")
            for name, value in scope["headers"]
        }
        content = bytes(body) if len(body) <= MAX_BODY_BYTES else None
        response = await respond_async(self._actions, Request(scope["method"], headers, content))
        fields = [(name.encode(), value.encode()) for name, value in response.headers]
        status = response.status.value
        await send({"type": "http.response.start", "status": status, "headers": fields})
        await send({"type": "http.response.body", "body": response.body})
