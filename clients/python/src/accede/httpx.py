"""Sends the current transaction with the requests of a client of httpx or httpx2.

Either may be missing, so this module imports neither.
"""

import functools
import sys
from collections.abc import AsyncIterator, Collection, Iterator
from typing import Any

from ._calls.headers import new_call_id, remove_headers, write_headers
from ._calls.methods import hidden_method
from ._calls.outgoing import HttpCall, heed_marks, running_call, running_call_id, sending
from ._context.scope import current_xid
from ._coordinator.late_work import wait_for_decision, wait_for_decision_async
from ._coordinator.process import note_client
from ._errors import UsageError

__all__ = ["install"]


def install[T](client: T, *, strict: bool = True, allow: Collection[int] = ()) -> T:
    """Hooks a client, which any number of transactions can then share. Returns the client.

    With `strict`, the transaction rolls back if a call fails, or gets a status of 400 or above that
    is not in `allow`.
    """
    library = _library_of(client)
    note_client(strict)
    _hook_each_request(library, client, strict)
    _hook_each_call(library, client, strict, allow)
    return client


def _library_of(client: object) -> Any:
    for library in filter(None, map(sys.modules.get, ["httpx", "httpx2"])):
        if isinstance(client, (library.Client, library.AsyncClient)):
            return library
    raise TypeError(f"expected a client of httpx or httpx2, not {type(client).__name__}")


def _hook_each_request(library: Any, client: Any, strict: bool) -> None:
    """The application can replace event hooks, and `send` misses an authentication's requests."""
    send = hidden_method(client, "_send_single_request")

    def send_with_xid(request: Any) -> Any:
        wait_for_decision()
        _write(request, strict)
        with sending(request.method, request.url, strict):
            return _heeded(send(request))

    async def send_with_xid_async(request: Any) -> Any:
        await wait_for_decision_async()
        _write(request, strict)
        with sending(request.method, request.url, strict):
            return _heeded(await send(request))

    is_async = isinstance(client, library.AsyncClient)
    client._send_single_request = send_with_xid_async if is_async else send_with_xid


def _write(request: Any, strict: bool) -> None:
    # A request that is sent again must not keep the transaction of its first time.
    if request.extensions.get("accede"):
        remove_headers(request.headers)
    # An authentication flow may add a POST to a call that only reads.
    call_id = running_call_id.get() or new_call_id(request.method)
    has_xid = write_headers(request.headers, strict, call_id)
    request.extensions = {**request.extensions, "accede": has_xid}


def _heeded(response: Any) -> Any:
    # Not on the request, which other tasks may be sending too.
    response.extensions = {**response.extensions, "accede_call": running_call_id.get()}
    heed_marks(response.request.method, response.url, response.status_code, response.headers)
    return response


def _hook_each_call(library: Any, client: Any, strict: bool, allow: Collection[int]) -> None:
    """Event hooks would miss errors, and would see the 401 that an authentication flow expects."""
    plain_send = hidden_method(client, "send")

    def send(request: Any, **options: Any) -> Any:
        with running_call(new_call_id(request.method)):
            return plain_send(request, **options)

    async def send_async(request: Any, **options: Any) -> Any:
        with running_call(new_call_id(request.method)):
            return await plain_send(request, **options)

    def send_strictly(request: Any, **options: Any) -> Any:
        wait_for_decision()
        if current_xid() is None:
            return send(request, **options)
        with _HttpxCall(library, request, allow) as call:
            response = send(request, **options)
            try:
                return _checked(response, call)
            except UsageError:
                response.close()
                raise

    async def send_strictly_async(request: Any, **options: Any) -> Any:
        await wait_for_decision_async()
        if current_xid() is None:
            return await send_async(request, **options)
        with _HttpxCall(library, request, allow) as call:
            response = await send_async(request, **options)
            try:
                return _checked(response, call)
            except UsageError:
                await response.aclose()
                raise

    if isinstance(client, library.AsyncClient):
        vars(client)["send"] = send_strictly_async if strict else send_async
    else:
        client.send = send_strictly if strict else send


class _HttpxCall(HttpCall):
    def __init__(self, library: Any, request: Any, allow: Collection[int]) -> None:
        super().__init__(request.method, request.url, allow)
        self.library = library

    def fail_with(self, error: BaseException) -> None:
        # An event hook may call `raise_for_status`.
        if isinstance(error, self.library.HTTPStatusError) and error.response.is_error:
            self.check(error.response.status_code, error.response.headers)
        else:
            super().fail_with(error)


def _checked(response: Any, call: _HttpxCall) -> Any:
    call_id = response.extensions.get("accede_call")
    call.check_response(response.status_code, response.headers, call_id)
    responses = [*response.history, response]
    call.check_redirects((it.request.method, it.status_code, it.headers) for it in responses)
    if not response.is_closed:
        response.stream = _stream_class(call.library)(response.stream, call)
    return response


@functools.cache
def _stream_class(library: Any) -> type:
    bases = (_WatchedStream, library.SyncByteStream, library.AsyncByteStream)
    return type("WatchedStream", bases, {})


class _WatchedStream:
    def __init__(self, stream: Any, call: HttpCall) -> None:
        self._stream, self._call, self._body = stream, call, call.expect_body()

    @property
    def elapsed(self) -> object:
        """httpx2 keeps a response's duration on its stream."""
        return getattr(self._stream, "elapsed", None)

    def __iter__(self) -> Iterator[bytes]:
        with self._call.reading():
            yield from self._stream
        self._body.end(committed=True)

    async def __aiter__(self) -> AsyncIterator[bytes]:
        with self._call.reading():
            async for chunk in self._stream:
                yield chunk
        self._body.end(committed=True)

    def close(self) -> None:
        self._stream.close()

    async def aclose(self) -> None:
        await self._stream.aclose()
