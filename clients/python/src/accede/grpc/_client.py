"""Sends the current transaction with gRPC calls."""

import inspect
from collections.abc import Collection
from contextlib import suppress
from types import SimpleNamespace
from typing import Any

import grpc
from grpc import aio

from .._calls.headers import (
    CALL,
    HEADERS,
    JOINED,
    ROLLBACK_ONLY,
    WRITTEN,
    call_headers,
    context_headers,
    new_call_id,
)
from .._calls.outgoing import Call, expect_response, note_lenient_call, note_retryable, note_written
from .._context.scope import Scope, current_scope, current_xid
from .._context.work import Work
from .._coordinator.late_work import wait_for_decision, wait_for_decision_async
from .._coordinator.process import note_client
from .._errors import UsageError

_Codes = Collection[grpc.StatusCode]
_DETAILS = ("method", "timeout", "credentials", "wait_for_ready", "compression")


def install(channel: grpc.Channel, *, strict: bool = True, allow: _Codes = ()) -> grpc.Channel:
    """Returns a channel that sends the current transaction. The given one stays as it is.

    With `strict`, the transaction rolls back if a call ends with an error that is not in `allow`.
    """
    if not isinstance(channel, grpc.Channel):
        raise TypeError("expected a grpc.Channel; for grpc.aio, use aio_client_interceptors")
    return grpc.intercept_channel(channel, _Interceptor(strict, allow))


def aio_client_interceptors(*, strict: bool = True, allow: _Codes = ()) -> list[Any]:
    """Like `install`, as the `interceptors` of a channel of `grpc.aio`."""
    # Such a channel uses each interceptor for only one kind of call.
    kinds = (_AioUnaryUnary, _AioUnaryStream, _AioStreamUnary, _AioStreamStream)
    return [kind(strict, allow) for kind in kinds]


class _GrpcCall(Call):
    """If it is not strict, it only looks for the marks of the response."""

    def __init__(
        self, method: str | bytes, strict: bool, allow: _Codes, call_id: str | None
    ) -> None:
        self._strict, self._allow, self._call_id = strict, allow, call_id
        self._call: Any = None
        super().__init__(
            method if isinstance(method, str) else method.decode(), may_be_late=not strict
        )
        if not strict:
            note_lenient_call(self._name)
        self._note_answered = expect_response()

    def follow(self, call: Any) -> None:
        self._call = call
        call.add_done_callback(lambda _: self._settle())
        confirmation = _Confirmation(call, self)
        confirmation.join(self._scope)
        confirmation.check()

    def check_metadata(self) -> None:
        code = _result_now(self._call.code())
        headers = _result_now(self._call.initial_metadata()) or ()
        trailers = _result_now(self._call.trailing_metadata()) or ()
        both = [*headers, *trailers]
        written = _values(both, WRITTEN)
        note_written(self._scope, written)
        self._note_answered()
        if self._strict and code is grpc.StatusCode.OK:
            self.check_joined({it: _values(both, it) for it in (JOINED, CALL)}, self._call_id)
        elif self._strict and code in self._allow:
            self.check_allowed(code.name, written)

    def abandon(self, error: BaseException) -> None:
        if self._strict:
            self.fail_with(error)
        self.end(committed=True)

    def problem(self, scope: Scope) -> str | None:
        # The caller may see the result before the callback has run.
        if self._call is not None and self._call.done():
            self._settle()
        return super().problem(scope) if self._strict else None

    def _settle(self) -> None:
        if self.has_ended:
            return
        code = _result_now(self._call.code()) or grpc.StatusCode.UNKNOWN
        trailers = {name for name, _ in _result_now(self._call.trailing_metadata()) or ()}
        if ROLLBACK_ONLY in trailers:
            self.fail_as_marked(code.name)
        elif self._strict and code is not grpc.StatusCode.OK and code not in self._allow:
            self.fail(f"got the status {code.name}")
        note_retryable(self._scope, trailers)
        self.end(committed=True)


class _Confirmation(Work):
    """Checks whether a call has joined and written, at the latest when the scope ends.

    The call's callback cannot: it may run on the thread that has yet to deliver the headers.
    """

    def __init__(self, call: Any, work: _GrpcCall) -> None:
        super().__init__()
        self._call, self._work = call, work

    def check(self) -> None:
        if self._call.done():
            self.end(committed=True)
            self._work.check_metadata()

    def problem(self, scope: Scope) -> str | None:
        # A refusal has made the scope rollback-only.
        with suppress(UsageError):
            self.check()
        return None


def _values(metadata: Any, wanted: str) -> str:
    return ",".join(value for name, value in metadata if name == wanted)


def _result_now(result: Any) -> Any:
    """The status of a call that is done needs no event loop."""
    if not inspect.iscoroutine(result):
        return result
    try:
        result.send(None)
    except StopIteration as done:
        return done.value
    result.close()
    return None


class _Settings:
    def __init__(self, strict: bool, allow: _Codes) -> None:
        note_client(strict)
        self._strict, self._allow = strict, allow

    def _start(self, method: str | bytes, call_id: str | None) -> _GrpcCall | None:
        """A request that has lost its XID only passes on the mark of a refused write."""
        if current_xid():
            return _GrpcCall(method, self._strict, self._allow, call_id)
        return _GrpcCall(method, False, (), None) if current_scope().is_lost else None


def _metadata(details: Any, strict: bool, call_id: str | None) -> list[tuple[str, Any]] | None:
    """Returns the call's metadata with the current context, or None if there is nothing to add."""
    given = list(details.metadata or ())
    if own := call_headers(call_id):
        given = [(name, value) for name, value in given if name not in HEADERS]
    added = own or context_headers(strict)
    return [*given, *added.items()] if added else None


class _Interceptor(
    _Settings,
    grpc.UnaryUnaryClientInterceptor,
    grpc.UnaryStreamClientInterceptor,
    grpc.StreamUnaryClientInterceptor,
    grpc.StreamStreamClientInterceptor,
):
    def _intercept(self, continuation: Any, details: Any, request: Any) -> Any:
        wait_for_decision()
        call_id = new_call_id("POST")
        if metadata := _metadata(details, self._strict, call_id):
            kept = {name: getattr(details, name, None) for name in _DETAILS}
            details = SimpleNamespace(**kept, metadata=metadata)
        if not (work := self._start(details.method, call_id)):
            return continuation(details, request)
        try:
            work.follow(call := continuation(details, request))
        except BaseException as error:
            work.abandon(error)
            raise
        return call

    intercept_unary_unary: Any = _intercept
    intercept_unary_stream: Any = _intercept
    intercept_stream_unary: Any = _intercept
    intercept_stream_stream: Any = _intercept


class _AioInterceptor(_Settings):
    async def _intercept(self, continuation: Any, details: Any, request: Any) -> Any:
        await wait_for_decision_async()
        call_id = new_call_id("POST")
        if metadata := _metadata(details, self._strict, call_id):
            details = details._replace(metadata=aio.Metadata(*metadata))
        if not (work := self._start(details.method, call_id)):
            return await continuation(details, request)
        try:
            call = await continuation(details, request)
            if self._strict and isinstance(self, _AioUnaryUnary):
                # Only an interceptor that is still running can make the call fail.
                with suppress(grpc.RpcError):
                    await call
            work.follow(call)
        except BaseException as error:
            work.abandon(error)
            raise
        return call


class _AioUnaryUnary(_AioInterceptor, aio.UnaryUnaryClientInterceptor):
    intercept_unary_unary: Any = _AioInterceptor._intercept


class _AioUnaryStream(_AioInterceptor, aio.UnaryStreamClientInterceptor):
    intercept_unary_stream: Any = _AioInterceptor._intercept


class _AioStreamUnary(_AioInterceptor, aio.StreamUnaryClientInterceptor):
    intercept_stream_unary: Any = _AioInterceptor._intercept


class _AioStreamStream(_AioInterceptor, aio.StreamStreamClientInterceptor):
    intercept_stream_stream: Any = _AioInterceptor._intercept
