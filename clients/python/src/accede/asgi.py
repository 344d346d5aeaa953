"""Middleware for FastAPI, Starlette and other ASGI applications."""

import functools
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import ExitStack
from typing import Any

from ._calls.headers import (
    CALL,
    REFUSAL_TYPE,
    REPLACED,
    lost_marks,
    onward_call_id,
    read_headers,
    refusal_marks,
    scope_without_xid,
)
from ._calls.permits import ask_permit_async, is_served_further_out
from ._calls.response import BufferedResponse, ResponseAbortedError
from ._context.enclosing import open_local_work
from ._context.scope import OUTSIDE, Hooks, Scope, current_scope, entered
from ._context.unmarked import note_serving
from ._context.worker_threads import note_thread_limiter
from ._coordinator.client import Outcome
from ._errors import InvalidXidError
from ._imports import when_imported
from ._transactions.blocks import as_job, job

__all__ = ["XidMiddleware"]

_Send = Callable[[Any], Awaitable[None]]
_Run = Callable[[_Send], Awaitable[None]]
_REPLACED = [name.encode() for name in REPLACED]
_BODY_TYPES = ("http.response.body", "http.response.pathsend", "http.response.zerocopysend")


class XidMiddleware:
    """Runs each request in the transaction that its headers name.

    Under an XID, the response is held until the application is done, and a success becomes a 424
    if the request's work is not in the transaction. Without one, a success is held only while a
    transaction that began in the request is undecided. A repeat of a call that may have written
    gets a 424, and does not run.

    Invalid headers get a 400. With `strict`, so does a request without a transaction, unless its
    method is GET, HEAD, OPTIONS or TRACE. Other requests without one are ordinary, unless
    `local_by_default` is False. WebSockets never join a transaction. The lifespan's startup and
    shutdown run as an `accede.job`.
    """

    def __init__(
        self,
        app: Callable[..., Awaitable[None]],
        *,
        strict: bool = False,
        local_by_default: bool = True,
    ) -> None:
        self._app, self._strict, self._local_by_default = app, strict, local_by_default

    async def __call__(self, scope: Mapping[str, Any], receive: Any, send: _Send) -> None:
        if scope["type"] == "lifespan":
            await self._run_lifespan(scope, receive, send)
            return
        try:
            own = self._read(scope)
        except InvalidXidError as error:
            await _refuse(send, 400, str(error), *_encoded(refusal_marks(error)))
            return
        note_thread_limiter()
        if is_served_further_out(own):
            await self._app(scope, receive, send)
            return
        if refusal := await ask_permit_async(own):
            await _refuse(send, refusal.status, refusal.text, *_encoded(refusal.headers))
            return
        if own.call_id:
            _set_call_id(scope, onward_call_id(own.call_id))
        # Also without an XID: a server may hand on the context of a connection's previous request.
        with entered(own):
            exchange = _Exchange(own, send) if own.xid else _OrdinaryExchange(own, send)
            app: _Run = functools.partial(self._app, scope, receive)
            if own.is_lost and scope["type"] == "http":
                app = functools.partial(_run_lost, own, app)
            try:
                await exchange.run(app)
            finally:
                own.end()
                # Outer middleware may retry with the same request.
                if own.call_id:
                    _set_call_id(scope, own.call_id)

    def _read(self, request: Mapping[str, Any]) -> Scope:
        def header(name: str) -> str | None:
            values = [value for key, value in request["headers"] if key.lower() == name.encode()]
            return b",".join(values).decode("latin-1") if values else None

        if request["type"] == "http":
            method, path = request["method"], request.get("path", "")
            return read_headers(header, method, self._strict, self._local_by_default, path)
        if request["type"] == "websocket":
            note_serving()
            is_lost = bool(header("x-accede-xid")) or header("x-accede-context") == "none"
            return scope_without_xid("POST", is_lost, self._local_by_default)
        return Scope()

    async def _run_lifespan(self, request: Mapping[str, Any], receive: Any, send: _Send) -> None:
        """A task from the startup loses the mark, because it may go on to work for transactions."""
        startup, shutdown = (
            Scope(is_local=True, is_implied=True, is_lifespan=True) for _ in range(2)
        )
        has_started = False

        async def receive_unmarked() -> Any:
            nonlocal has_started
            if not has_started:
                has_started = True
                return await receive()
            note_serving()
            startup.successor = OUTSIDE
            try:
                return await receive()
            finally:
                # Only the task that receives the shutdown gets a mark again.
                scopes.enter_context(entered(shutdown))

        with ExitStack() as scopes:
            scopes.enter_context(entered(startup))
            await self._app(request, receive_unmarked, send)


@when_imported("starlette.middleware.errors")
def _hook_error_handlers(module: Any) -> None:
    """Starlette runs the handler for `Exception` outside all of the application's middleware."""
    plain_init = module.ServerErrorMiddleware.__init__
    is_async, run_in_thread = module.is_async_callable, module.run_in_threadpool

    async def handle(handler: Any, *args: Any) -> Any:
        # A scope that is over has leaked from the connection's previous request.
        scope = current_scope()
        with entered(OUTSIDE if scope.is_over else scope), job():
            response = await (
                handler(*args) if is_async(handler) else run_in_thread(handler, *args)
            )
        if background := getattr(response, "background", None):
            response.background = as_job(background.__call__)
        return response

    @functools.wraps(plain_init)
    def init(middleware: Any, *args: Any, **kwargs: Any) -> None:
        plain_init(middleware, *args, **kwargs)
        if middleware.handler:
            middleware.handler = functools.partial(handle, middleware.handler)

    module.ServerErrorMiddleware.__init__ = init


async def _run_lost(scope: Scope, app: _Run, send: _Send) -> None:
    """Serves a request whose caller has lost its XID, and must learn of a refused write.

    The response waits only for an open local transaction, which a dependency may commit after it.
    """
    response, held = BufferedResponse(scope), deque[Any]()

    async def flush() -> None:
        response.is_released = True
        while held:
            message = held.popleft()
            if message["type"] == "http.response.start":
                message["headers"] += _encoded(lost_marks(scope))
            await send(message)

    async def hold(message: Any) -> None:
        if response.is_released:
            await send(message)
            return
        held.append(_follow(response, message))
        if not response.is_started:
            await send(held.pop())
        elif response.is_due or not open_local_work(scope):
            await flush()

    try:
        await app(hold)
    except Exception:
        if scope.rollback_reason and not response.is_started:
            # The error page of whatever encloses this middleware would lack the mark.
            await _refuse(send, 500, "Internal Server Error", *_encoded(lost_marks(scope)))
        await flush()
        raise
    await flush()


class _OrdinaryExchange:
    """One request without an XID, whose own transaction may end after its response is produced."""

    def __init__(self, scope: Scope, send: _Send) -> None:
        self._response, self._send = BufferedResponse(scope), send
        self._buffered: deque[Any] = deque()
        self._undecided: set[Hooks] = set()
        scope.undecided = self._undecided
        self._awaited: list[Hooks] = []
        """What was undecided when a successful response was produced."""
        self._enclosing: Hooks | None = None

    async def run(self, app: _Run) -> None:
        try:
            await app(self._buffer)
        except Exception:
            if not any(map(_has_failed, self._awaited)):
                await self._flush()
            raise
        # Any other may be a detached task's, which is not what the response reports.
        if self._enclosing and _has_failed(self._enclosing):
            raise ResponseAbortedError(
                f"withheld a response, because transaction {self._enclosing.xid} did not commit"
            )
        await self._flush()

    async def _buffer(self, message: Any) -> None:
        if self._undecided and message["type"] == "http.response.start":
            if message["status"] < 400:
                self._awaited, self._enclosing = list(self._undecided), current_scope().hooks
            elif current_scope().hooks:
                # A dependency's transaction encloses the handler that has returned this.
                current_scope().error_response = message["status"]
        if not self._awaited:
            await self._send(message)
            return
        response = self._response
        self._buffered.append(_follow(response, message))
        response.is_released |= response.is_due
        if response.is_released and not response.is_complete:
            await self._flush()

    async def _flush(self) -> None:
        while self._buffered:
            await self._send(self._buffered.popleft())


class _Exchange:
    """One request under an XID."""

    def __init__(self, scope: Scope, send: _Send) -> None:
        self._response, self._send = BufferedResponse(scope), send
        self._buffered: deque[Any] = deque()
        self._refusal: str | None = None
        self._has_caller_left = False

    async def run(self, app: _Run) -> None:
        response = self._response
        try:
            await app(self._buffer)
            if self._refusal is None:
                if not response.is_started:
                    # That is what the server sends instead.
                    response.note_error_status(500, is_server_error=True)
                    # It may have left its handler running, as after a disconnect.
                    response.scope.at_end = None
                waits = response.is_started and not response.is_released
                await self._release(await response.finish_async(wait=waits))
        except BaseException as error:
            # A caller may stop reading a stream.
            if self._has_caller_left and not response.scope.rollback_reason:
                raise
            if (response.is_released and self._refusal is None) or not isinstance(error, Exception):
                await response.abort_async(error)
                raise
            if response.is_replaceable:
                await self._release(response.fail(error))
            elif self._refusal is None:
                await self._release_error(error)
                raise

    async def _release_error(self, error: Exception) -> None:
        response = self._response
        response.note_error(error)
        refusal = await response.finish_async(wait=False)
        if refusal is None and response.is_marked and not response.is_started:
            # The error page of whatever encloses this middleware would lack the mark.
            await _refuse(self._send, 500, "Internal Server Error", *self._own_headers())
        await self._release(refusal)

    async def _buffer(self, message: Any) -> None:
        response = self._response
        if self._refusal is not None:
            raise ResponseAbortedError(self._refusal)
        message = _follow(response, message)
        if not response.is_started:
            await self._send(message)
            return
        self._buffered.append(message)

        if response.is_due:
            await self._release(await response.finish_async(wait=False))
            if self._refusal is not None:
                raise ResponseAbortedError(self._refusal)
        elif not response.is_released:
            if response.is_complete or len(self._buffered) == 1:
                await response.note_produced_async()
        elif not response.is_complete:
            await self._release(None)

    def _own_headers(self) -> list[tuple[bytes, bytes]]:
        return _encoded(self._response.own_headers)

    def _whole_body(self) -> bytes:
        """Empty if the body is incomplete, or if the server was to read it from a file."""
        parts = [it for it in self._buffered if it["type"] in _BODY_TYPES]
        if self._response.is_complete and all(it["type"] == "http.response.body" for it in parts):
            return b"".join(it.get("body", b"") for it in parts)
        return b""

    async def _release(self, refusal: str | None) -> None:
        if refusal is not None and self._response.is_released:
            raise ResponseAbortedError(refusal)
        if self._buffered and not self._response.is_released:
            kept = [it for it in self._buffered[0]["headers"] if it[0].lower() not in _REPLACED]
            self._buffered[0]["headers"] = kept + self._own_headers()
        self._response.is_released = self._response.scope.is_finished = True
        if refusal is not None:
            self._refusal = refusal
            headers, body = self._response.replacement(refusal, self._whole_body())
            await _respond(self._send, 424, _encoded(headers), body)
            return
        while self._buffered:
            message = self._buffered.popleft()
            try:
                await self._send(message)
            except OSError:
                self._has_caller_left = message["type"] in _BODY_TYPES
                raise


def _encoded(headers: Iterable[tuple[str, str]]) -> list[tuple[bytes, bytes]]:
    return [(name.lower().encode(), value.encode("latin-1")) for name, value in headers]


def _has_failed(transaction: Hooks) -> bool:
    return transaction.is_ending and transaction.outcome is not Outcome.COMMITTED


def _follow(response: BufferedResponse, message: Any) -> Any:
    """Tells the response about a message, and returns a copy that can be held."""
    if message["type"] == "http.response.start":
        headers = list(message.get("headers", ()))
        message = {**message, "headers": headers}
        fields = ((name.decode("latin-1"), value.decode("latin-1")) for name, value in headers)
        response.start(message["status"], fields)
    elif message["type"] in _BODY_TYPES:
        if "body" in message:
            # The application may reuse its buffer.
            message = {**message, "body": bytes(message["body"])}
        response.add(len(message.get("body", b"")), is_last=not message.get("more_body"))
    return message


async def _refuse(send: _Send, status: int, text: str, *more: tuple[bytes, bytes]) -> None:
    body = text.encode()
    headers = [(b"content-type", REFUSAL_TYPE.encode()), (b"content-length", b"%d" % len(body))]
    await _respond(send, status, [*headers, *more], body)


async def _respond(
    send: _Send, status: int, headers: list[tuple[bytes, bytes]], body: bytes
) -> None:
    await send({"type": "http.response.start", "status": status, "headers": headers})
    await send({"type": "http.response.body", "body": body})


def _set_call_id(request: Any, call_id: str) -> None:
    """In place, because outer middleware reads what the router adds to the request."""
    others = [it for it in request["headers"] if it[0].lower() != CALL.encode()]
    request["headers"] = [*others, (CALL.encode(), call_id.encode())]
