"""Runs gRPC calls in their callers' transactions."""

import asyncio
import functools
import inspect
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any

import grpc
from grpc import aio

from .._calls.headers import MissingXidError, confirmation, lost_marks, read_headers, refusal_marks
from .._calls.permits import Refusal, ask_permit, ask_permit_async, is_served_further_out
from .._calls.response import Verdict
from .._context.scope import Resumable, Scope, inherited_scope, log
from .._errors import InvalidXidError
from ._status import BufferedStatus, error_code_of

# Health checks and reflection belong to no transaction, even on a strict server.
_INFRASTRUCTURE = ("/grpc.health.", "/grpc.reflection.")
_KINDS = ("unary_unary", "unary_stream", "stream_unary", "stream_stream")
_SERVER_ERRORS = (
    "UNKNOWN",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "DEADLINE_EXCEEDED",
    "UNIMPLEMENTED",
    "CANCELLED",
    "RESOURCE_EXHAUSTED",
)


class _Interceptor:
    def __init__(self, *, strict: bool = False, local_by_default: bool = True) -> None:
        self._strict, self._local_by_default = strict, local_by_default

    def _wrap(self, handler: Any, details: Any) -> Any:
        if handler is None or details.method.startswith(_INFRASTRUCTURE):
            return handler
        kind = _KINDS[2 * handler.request_streaming + handler.response_streaming]
        behavior = getattr(handler, kind)
        served = _Served(behavior, details, self._strict, self._local_by_default)
        # grpc.aio chooses how to call a handler by these same tests.
        if inspect.isasyncgenfunction(behavior):
            wrapped: Any = served.stream_async
        elif inspect.iscoroutinefunction(behavior):
            wrapped = served.respond_async
        else:
            wrapped = served.stream if handler.response_streaming else served.respond
        make = getattr(grpc, f"{kind}_rpc_method_handler")
        return make(wrapped, handler.request_deserializer, handler.response_serializer)


class ServerInterceptor(_Interceptor, grpc.ServerInterceptor):
    """Runs each call in the transaction that its metadata names.

    The status OK becomes ABORTED if the call's work is not in the transaction. Invalid metadata
    gets INVALID_ARGUMENT. With `strict`, a call without a transaction gets FAILED_PRECONDITION.
    Otherwise it is ordinary, unless `local_by_default` is False. A repeat of a call that may have
    written gets ABORTED, and does not run.
    """

    def intercept_service(self, continuation: Any, handler_call_details: Any) -> Any:
        return self._wrap(continuation(handler_call_details), handler_call_details)


class AioServerInterceptor(_Interceptor, aio.ServerInterceptor):
    """Like `ServerInterceptor`, for `grpc.aio.server`."""

    async def intercept_service(self, continuation: Any, handler_call_details: Any) -> Any:
        return self._wrap(await continuation(handler_call_details), handler_call_details)


class _Served:
    """One call. A stream's messages are not held, because its status comes last anyway."""

    def __init__(self, behavior: Any, details: Any, strict: bool, local_by_default: bool) -> None:
        def header(name: str) -> str | None:
            values = [value for key, value in details.invocation_metadata or () if key == name]
            return ",".join(values) if values else None

        self._behavior, self._scope = behavior, Scope()
        self._invalid: tuple[grpc.StatusCode, str] | None = None
        self._refusal_marks: list[tuple[str, str]] = []
        try:
            self._scope = read_headers(header, "POST", strict, local_by_default)
        except MissingXidError as error:
            self._invalid = grpc.StatusCode.FAILED_PRECONDITION, str(error)
            self._refusal_marks = refusal_marks(error)
        except InvalidXidError as error:
            self._invalid = grpc.StatusCode.INVALID_ARGUMENT, str(error)
        self._scope.request, self._target = details.method, f"POST {details.method}"
        self._steps = Resumable(self._scope)

    def respond(self, request: Any, context: Any) -> Any:
        if abortion := self._admit(context):
            return context.abort(*abortion)
        with self._serving(context) as given, self._steps:
            return self._behavior(request, given)

    def stream(self, request: Any, context: Any) -> Iterator[Any]:
        if abortion := self._admit(context):
            context.abort(*abortion)
            return
        with self._serving(context) as given:
            with self._steps:
                responses = self._behavior(request, given)
            for response in self._steps.iterate(responses):
                if self._scope.xid:
                    given.confirm()
                yield response

    async def respond_async(self, request: Any, context: Any) -> Any:
        async with self._serving_async(context) as given:
            with self._steps:
                return await self._behavior(request, given)

    async def stream_async(self, request: Any, context: Any) -> AsyncIterator[Any]:
        async with self._serving_async(context) as given:
            async for response in self._steps.iterate_async(self._behavior(request, given)):
                if self._scope.xid:
                    await given.confirm_async()
                yield response

    def _admit(self, context: Any) -> tuple[grpc.StatusCode, str] | None:
        """Returns the arguments for `abort`, if the handler must not run."""
        self._defer_to_outer_layer()
        return self._abortion(context, ask_permit(self._scope, self._target))

    def _defer_to_outer_layer(self) -> None:
        if is_served_further_out(self._scope):
            self._scope, self._steps = Scope(), Resumable(inherited_scope())

    def _abortion(
        self, context: Any, refusal: Refusal | None
    ) -> tuple[grpc.StatusCode, str] | None:
        if self._refusal_marks:
            context.set_trailing_metadata(self._refusal_marks)
        if refusal is None:
            return self._invalid
        context.set_trailing_metadata(refusal.headers)
        if refusal.status == 400:
            return grpc.StatusCode.INVALID_ARGUMENT, refusal.text
        return grpc.StatusCode.ABORTED, refusal.text

    def _start(self, context: Any) -> _Ending | None:
        """Returns what decides the call's status, unless the call is an ordinary one."""
        scope = self._scope
        if scope.origin:
            scope.origin.error_status = functools.partial(error_code_of, context)
        if scope.is_lost:
            return _LostEnding(scope, context)
        return _Ending(scope, context) if scope.xid else None

    @contextmanager
    def _serving(self, context: Any) -> Iterator[Any]:
        """Gives the context for the handler, and decides the status when that is done."""
        self._scope.ends_synchronously = True
        try:
            if not (ending := self._start(context)):
                yield context
                return
            with ending:
                yield ending.status
            if abortion := ending.conclude(ending.finish()):
                context.abort(*abortion)
            elif ending.is_success:
                ending.status.confirm()
        finally:
            self._scope.end()

    @asynccontextmanager
    async def _serving_async(self, context: Any) -> AsyncIterator[Any]:
        self._defer_to_outer_layer()
        if abortion := self._abortion(context, await ask_permit_async(self._scope, self._target)):
            await context.abort(*abortion)
        try:
            if not (ending := self._start(context)):
                yield context
                return
            with ending:
                yield ending.status
            if abortion := ending.conclude(await ending.finish_async(wait=True)):
                await context.abort(*abortion)
            elif ending.is_success:
                await ending.status.confirm_async()
        finally:
            self._scope.end()


class _Ending(Verdict):
    """Surrounds a handler under an XID, and keeps its error back until `conclude`."""

    def __init__(self, scope: Scope, context: Any) -> None:
        super().__init__(scope)
        self.status = BufferedStatus(context, confirmation(scope))
        self._error: Exception | None = None

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> bool:
        # A caller may stop reading a stream.
        if self.status.has_responded and _is_cancellation(error) and not self.scope.rollback_reason:
            return False
        self._error = error if isinstance(error, Exception) else None
        code = self.status.final_code
        if error and not self._error:
            # The call was canceled, so no response waits for the rollback.
            self._start_abort(error)
        elif error and code is grpc.StatusCode.OK:
            self.note_error(error)
        elif code is not grpc.StatusCode.OK:
            self.note_error_status(code.name, code.name in _SERVER_ERRORS)
        return self._error is not None

    def conclude(self, refusal: str | None) -> tuple[grpc.StatusCode, str] | None:
        """Returns the arguments for `abort`, if the call must end with that."""
        self.status.add_trailers(self.marks)
        error = None if self.status.aborted_with else self._error
        if refusal is not None:
            if error:
                # gRPC would have logged it.
                log.error("%s failed", self.scope.request, exc_info=error)
            return grpc.StatusCode.ABORTED, refusal
        if error:
            raise error
        return self.status.aborted_with


class _LostEnding(_Ending):
    """For a call whose caller has lost its XID. It only adds the mark of a refused write."""

    @property
    def marks(self) -> list[tuple[str, str]]:
        return lost_marks(self.scope)

    def finish(self) -> None:
        pass

    async def finish_async(self, wait: bool) -> None:
        pass


def _is_cancellation(error: BaseException | None) -> bool:
    """Reading a request then raises a bare RpcError, and the `write` of aio an InternalError."""
    kinds = (GeneratorExit, asyncio.CancelledError, aio.InternalError)
    return isinstance(error, kinds) or type(error) is grpc.RpcError
