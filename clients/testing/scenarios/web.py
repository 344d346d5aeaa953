"""The runner's HTTP client, and the server that stands for other services and a subscriber."""

import http.client
import json
import threading
import uuid
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit

Handler = Callable[[Mapping[str, str], bytes], "int | Response"]
"""Takes a request's headers, with names in lower case, and its body. The status 0 hangs up."""


@dataclass
class Response:
    status: int
    body: bytes
    is_complete: bool = True
    headers: dict[str, str] = field(default_factory=dict, repr=False, compare=False)

    def header(self, name: str) -> str | None:
        return next((value for key, value in self.headers.items() if key.lower() == name), None)

    def result(self) -> list[str]:
        """The notes of /run, then its error."""
        assert self.status in (200, 500), self
        answer = json.loads(self.body)
        return [*answer["notes"], *filter(None, [answer.get("error")])]


def json_response(value: object, status: int = 200) -> Response:
    headers = {"content-type": "application/json"}
    return Response(status, json.dumps(value).encode(), headers=headers)


def send(
    method: str,
    url: str,
    body: bytes = b"",
    headers: Mapping[str, str] | None = None,
    on_head: Callable[[], object] = lambda: None,
) -> Response:
    """Calls `on_head` as soon as the status has arrived, as a caller may act on it alone."""
    parts = urlsplit(url)
    connection = http.client.HTTPConnection(parts.netloc, timeout=90)
    try:
        target = parts._replace(scheme="", netloc="").geturl()
        connection.request(
            method, target, body, {"content-type": "application/json", **(headers or {})}
        )
        response = connection.getresponse()
        on_head()
        try:
            return Response(response.status, response.read(), True, dict(response.getheaders()))
        except http.client.IncompleteRead, ConnectionError:
            return Response(response.status, b"", False)
    finally:
        connection.close()


post = partial(send, "POST")


def get(url: str) -> int:
    parts = urlsplit(url)
    connection = http.client.HTTPConnection(parts.netloc, timeout=10)
    try:
        connection.request("GET", parts.path)
        return connection.getresponse().status
    finally:
        connection.close()


def read_body(request: BaseHTTPRequestHandler) -> bytes:
    if request.headers.get("transfer-encoding") != "chunked":
        return request.rfile.read(int(request.headers.get("content-length", 0)))
    body = b""
    while size := int(request.rfile.readline(), 16):
        body += request.rfile.read(size + 2)[:-2]
    request.rfile.readline()
    return body


class Peer(ThreadingHTTPServer):
    """Serves each handler at a URL of its own."""

    request_queue_size = 128

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Request)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.handlers: dict[str, Handler] = {}
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def route(self, handler: Handler) -> str:
        path = f"/{uuid.uuid4()}"
        self.handlers[path] = handler
        return self.url + path

    def respond(self, path: str, headers: Mapping[str, str], body: bytes) -> Response:
        """A bare status is that of a service which has joined the request's transaction."""
        response = self.handlers[urlsplit(path).path](headers, body)
        if isinstance(response, Response):
            return response
        echoed = {"x-accede-xid": "x-accede-joined", "x-accede-call": "x-accede-call"}
        marks = {mark: headers[name] for name, mark in echoed.items() if name in headers}
        return Response(response, b"", headers=marks)


class _Request(BaseHTTPRequestHandler):
    server: Peer

    def do_POST(self) -> None:
        headers = {name.lower(): value for name, value in self.headers.items()}
        response = self.server.respond(self.path, headers, read_body(self))
        if not response.status:
            return
        own = {"content-length": str(len(response.body)), "connection": "close"}
        # The caller may have given up.
        with suppress(ConnectionError):
            self.send_response(response.status)
            for name, value in {**response.headers, **own}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(response.body)

    def do_PUT(self) -> None:
        self.do_POST()

    def do_GET(self) -> None:
        self.do_POST()

    def log_message(self, format: str, *args: object) -> None:
        pass
