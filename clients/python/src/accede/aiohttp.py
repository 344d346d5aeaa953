"""Sends the current transaction with the requests of an `aiohttp.ClientSession`."""

import asyncio
from collections.abc import Collection, Iterator, Mapping
from typing import Any

from aiohttp import ClientPayloadError, ClientResponseError, ClientSession, TraceConfig

from ._calls.headers import CALL, may_write, new_call_id, random_call_id, write_headers
from ._calls.outgoing import HttpCall, expect_response, heed_marks, note_lenient_request
from ._context.scope import Scope, current_scope
from ._context.work import Work
from ._coordinator.late_work import wait_for_decision_async
from ._coordinator.process import note_client
from ._errors import UsageError

__all__ = ["install"]


def install(
    session: ClientSession, *, strict: bool = True, allow: Collection[int] = ()
) -> ClientSession:
    """Hooks a session, which any number of transactions can then share. Returns the session.

    With `strict`, the transaction rolls back if a call fails, or gets a status of 400 or above that
    is not in `allow`.
    """
    note_client(strict)

    async def start(session: object, trace: Any, request: Any) -> None:
        trace.call, trace.may_write = None, may_write(request.method)
        await wait_for_decision_async()
        if not strict:
            note_lenient_request(request.method, request.url)
        if write_headers(request.headers, strict, new_call_id(request.method)) and strict:
            trace.call = HttpCall(request.method, request.url, allow)
        trace.note_answered = expect_response(request.method)

    # Unlike a middleware, a trace spans all redirects, and no request can override it.
    config = TraceConfig()
    config.on_request_start.append(start)
    config.on_request_redirect.append(_redirect)
    config.on_request_end.append(_end)
    config.on_request_exception.append(_fail)
    config.freeze()
    session._trace_configs = _Traces(session.trace_configs, config)
    return session


class _Traces(list[TraceConfig]):
    """The application may empty this list, or share the one that it gave with other sessions."""

    def __init__(self, given: list[TraceConfig], own: TraceConfig) -> None:
        super().__init__(iter(given))
        self._own = own

    def __iter__(self) -> Iterator[TraceConfig]:
        yield from super().__iter__()
        yield self._own


def _joined(headers: Any) -> Mapping[str, str]:
    """aiohttp's `get` gives only the first value of a repeated header."""
    return {name.lower(): ",".join(headers.getall(name)) for name in headers or ()}


async def _heed(session: object, trace: Any, result: Any) -> None:
    heed_marks(result.method, result.url, result.response.status, _joined(result.response.headers))


async def _redirect(session: object, trace: Any, result: Any) -> None:
    await _heed(session, trace, result)
    if not trace.may_write and CALL in result.headers:
        result.headers[CALL] = random_call_id()


async def _end(session: object, trace: Any, result: Any) -> None:
    await _heed(session, trace, result)
    trace.note_answered()
    if trace.call:
        headers, call_id = _joined(result.response.headers), result.headers.get(CALL)
        with trace.call:
            try:
                trace.call.check_response(result.response.status, headers, call_id)
            except UsageError:
                result.response.close()
                raise
            responses = [*result.response.history, result.response]
            trace.call.check_redirects(
                (it.method, it.status, _joined(it.headers)) for it in responses
            )
            if not result.response.content.is_eof():
                _Body(result.response.content, trace.call).join(current_scope())


async def _fail(session: object, trace: Any, result: Any) -> None:
    error = result.exception
    if isinstance(error, ClientResponseError):
        heed_marks(result.method, result.url, error.status, _joined(error.headers))
        trace.note_answered()
    if getattr(trace, "call", None):
        with trace.call:
            # `raise_for_status` raises exactly this class. So does the parser, but with a cause.
            if type(error) is ClientResponseError and error.__cause__ is None:
                trace.call.check(error.status, _joined(error.headers))
            else:
                trace.call.fail_with(error)


class _Body(Work):
    """A body that is still arriving. No trace reports its errors, so the scope's end looks."""

    def __init__(self, content: Any, call: HttpCall) -> None:
        super().__init__()
        self._content, self._call = content, call
        unread = call.expect_body()
        content.on_eof(lambda: unread.end(committed=True))
        content.on_eof(lambda: self.end(committed=True))

    def problem(self, scope: Scope) -> str | None:
        error = self._content.exception()
        if isinstance(error, (ClientPayloadError, asyncio.TimeoutError)):
            self._call.fail_with(error)
        return None
