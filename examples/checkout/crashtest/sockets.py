"""What the relays of TCP connections share."""

import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from socketserver import BaseRequestHandler, ThreadingTCPServer


def listen(upstream_port: int, relay: Callable[[socket.socket, socket.socket], None]) -> int:
    """Calls `relay` with each connection and a new one to the upstream server. Returns the port."""

    class Handler(BaseRequestHandler):
        def handle(self) -> None:
            address = ("127.0.0.1", upstream_port)
            with suppress(OSError), socket.create_connection(address) as upstream:
                for end in (self.request, upstream):
                    end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                relay(self.request, upstream)

    server = _Server(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server.server_address[1]


class _Server(ThreadingTCPServer):
    daemon_threads = True
    request_queue_size = 128


def exactly(source: socket.socket, count: int) -> bytes:
    # Without a buffer, whose contents `select` would not see.
    data = source.recv(count, socket.MSG_WAITALL) if count else b""
    if len(data) < count:
        raise ConnectionError("the connection was closed")
    return data
