"""A small HTTP server on loopback, for the provider and the relays."""

import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from http.client import HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import web

_HOP_BY_HOP = ("connection", "content-length", "host", "transfer-encoding", "upgrade")


@dataclass(frozen=True)
class Reply:
    status: int
    body: bytes
    headers: dict[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Request:
    """A POST. The names of its headers are in lower case."""

    path: str
    headers: dict[str, str]
    body: bytes

    def send(self, base_url: str) -> Reply:
        """Raises an OSError unless the whole response arrives."""
        try:
            response = web.post(base_url + self.path, self.body, self.headers)
        except HTTPException as error:
            raise ConnectionError(f"a broken response from {base_url}: {error!r}") from None
        if not response.is_complete:
            raise ConnectionError(f"a partial response from {base_url}")
        headers = {k: v for k, v in response.headers.items() if k.lower().startswith("accede-")}
        return Reply(response.status, response.body, headers)


class Server(ThreadingHTTPServer):
    """Responds with the handler's reply, or hangs up if that raises an OSError."""

    request_queue_size = 128

    def __init__(self, handler: Callable[[Request], Reply]) -> None:
        super().__init__(("127.0.0.1", 0), _Connection)
        self.url, self.handler = f"http://127.0.0.1:{self.server_port}", handler
        threading.Thread(target=self.serve_forever, daemon=True).start()


class _Connection(BaseHTTPRequestHandler):
    server: Server
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self) -> None:
        with suppress(OSError):
            super().handle()

    def do_POST(self) -> None:
        body = web.read_body(self)
        if len(body) < int(self.headers.get("content-length", 0)):
            raise ConnectionError("the sender died in the middle of its request")
        headers = {k.lower(): v for k, v in self.headers.items() if k.lower() not in _HOP_BY_HOP}
        reply = self.server.handler(Request(self.path, headers, body))
        self.send_response(reply.status)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(reply.body)))
        for name, value in reply.headers.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(reply.body)

    def log_message(self, format: str, *args: object) -> None:
        pass
