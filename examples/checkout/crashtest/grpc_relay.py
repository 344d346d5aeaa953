"""Relays a Rust service's HTTP/2 connections to the coordinator, one gRPC message at a time.

Both ends send requests, and many are open at once. So each request waits for its response in a
thread of its own, and only the message on which a kill depends holds up its direction.
"""

import socket
import threading
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

from .sessions import Meaning, Session
from .sockets import exactly, listen
from .watch import Crossing, Exchange

_PREFACE_BYTES, _HEADER_BYTES, _PREFIX_BYTES, _MAX_FRAME_BYTES = 24, 9, 5, 16384
_DATA, _END_STREAM = 0, 1


def start(coordinator_port: int, cross: Crossing) -> str:
    """Returns the relay's URL."""
    port = listen(
        coordinator_port,
        lambda service, coordinator: _Connection(service, coordinator, cross).run(),
    )
    return f"http://127.0.0.1:{port}"


@dataclass
class _Call:
    sent: threading.Event = field(default_factory=threading.Event)
    """Also set if the request is lost."""
    answered: threading.Event = field(default_factory=threading.Event)
    """Also set if no response can come any more."""
    crossed: threading.Event = field(default_factory=threading.Event)


class _Connection:
    def __init__(self, service: socket.socket, coordinator: socket.socket, cross: Crossing) -> None:
        self._service, self._coordinator, self._cross = service, coordinator, cross
        self._sessions: defaultdict[int, Session] = defaultdict(Session)
        self._calls: dict[tuple[int, Hashable], _Call] = {}
        self._is_closed = False
        self._has_hung_up = False

    def run(self) -> None:
        self._coordinator.sendall(exactly(self._service, _PREFACE_BYTES))
        back = (self._coordinator, self._service, Session.of_coordinator)
        thread = threading.Thread(target=self._pump, args=back, daemon=True)
        thread.start()
        self._pump(self._service, self._coordinator, Session.of_service)
        thread.join()

    def _pump(
        self, source: socket.socket, sink: socket.socket, read: Callable[[Session, bytes], Meaning]
    ) -> None:
        def send(frames: bytes) -> None:
            if not self._has_hung_up:
                # The source must be read to its end, even if the sink has died.
                with suppress(OSError):
                    sink.sendall(frames)

        with suppress(OSError):
            for stream, message, frames in _messages(source):
                meaning = Meaning() if message is None else read(self._sessions[stream], message)
                if meaning.begins:
                    self._request(stream, meaning.key, meaning.begins, partial(send, frames))
                    continue
                if call := self._calls.pop((stream, meaning.key), None):
                    call.answered.set()
                    call.crossed.wait()
                send(frames)
        self._is_closed = True
        for call in list(self._calls.values()):
            call.answered.set()
        # A full close could reset the connection before the last request was read.
        with suppress(OSError):
            sink.shutdown(socket.SHUT_WR)

    def _request(
        self, stream: int, key: Hashable, exchange: Exchange, send: Callable[[], None]
    ) -> None:
        """Returns when the next message may follow."""
        call = _Call()

        def forward() -> None:
            if key is None:
                send()
                return
            # An order that is sent again shares the response of the first.
            first = self._calls.setdefault((stream, key), call)
            send()
            call.sent.set()
            if not self._is_closed:
                first.answered.wait()
            if self._is_closed:
                raise ConnectionError("the connection was closed before the response")

        def cross() -> None:
            try:
                self._cross(exchange, forward)
            except OSError:
                self._has_hung_up = True
            finally:
                call.sent.set()
                call.crossed.set()

        threading.Thread(target=cross, daemon=True).start()
        call.sent.wait()


def _messages(source: socket.socket) -> Iterator[tuple[int, bytes | None, bytes]]:
    """Yields a stream's id, a gRPC message unless it is another frame, and the frames to send."""
    unfinished: defaultdict[int, bytes] = defaultdict(bytes)
    while True:
        header = exactly(source, _HEADER_BYTES)
        payload = exactly(source, int.from_bytes(header[:3], "big"))
        kind, flags, stream = header[3], header[4], int.from_bytes(header[5:], "big")
        if kind != _DATA:
            yield stream, None, header + payload
            continue
        data = unfinished.pop(stream, b"") + payload
        while len(data) >= (size := _PREFIX_BYTES + int.from_bytes(data[1:_PREFIX_BYTES], "big")):
            pieces = (
                data[:size][at:][:_MAX_FRAME_BYTES] for at in range(0, size, _MAX_FRAME_BYTES)
            )
            yield stream, data[_PREFIX_BYTES:size], b"".join(_frame(stream, p) for p in pieces)
            data = data[size:]
        unfinished[stream] = data
        if flags & _END_STREAM:
            yield stream, None, _frame(stream, b"", _END_STREAM)


def _frame(stream: int, data: bytes, flags: int = 0) -> bytes:
    return len(data).to_bytes(3, "big") + bytes([_DATA, flags]) + stream.to_bytes(4, "big") + data
