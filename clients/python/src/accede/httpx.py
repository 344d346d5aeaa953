"""Sends the current transaction with the requests of an httpx client."""

from collections.abc import AsyncIterator, Collection, Iterator
from typing import Any

from httpx import (
    AsyncByteStream,
    AsyncClient,
    Client,
    HTTPStatusError,
    Request,
    Response,
    SyncByteStream,
)

from ._calls.headers import new_call_id, remove_headers, write_headers
from ._calls.outgoing import HttpCall, heed_marks, running_call, running_call_id, sending
from ._context.scope import current_xid
from ._coordinator.late_work import wait_for_decision, wait_for_decision_async
from ._coordinator.process import note_client
from ._errors import UsageError

__all__ = ["install"]


def install[T: Client | AsyncClient](
    client: T, *, strict: bool = True, allow: Collection[int] = ()
) -> T:
    """Hooks a client, which any number of transactions can then share. Returns the client.

    With `strict`, the transaction rolls back if a call fails, or gets a status of 400 or above that
    is not in `allow`.
    """
    note_client(strict)
    _hook_each_request(client, strict)
    _hook_each_call(client, strict, allow)
    return client


def _hook_each_request(client: Any, strict: bool) -> None:
    """The application can replace event hooks, and `send` misses an authentication's requests."""
    send = client._send_single_request

    def send_with_xid(request: Request) -> Response:
        wait_for_decision()
        _write(request, strict)
        with sending(request.method, request.url, strict):
            return _heeded(send(request))

    async def send_with_xid_async(request: Request) -> Response:
        await wait_for_decision_async()
        _write(request, strict)
        with sending(request.method, request.url, strict):
            return _heeded(await send(request))

    is_async = isinstance(client, AsyncClient)
    client._send_single_request = send_with_xid_async if is_async else send_with_xid


def _write(request: Request, strict: bool) -> None:
    # A request that is sent again must not keep the transaction of its first time.
    if request.extensions.get("accede"):
        remove_headers(request.headers)
    # An authentication flow may add a POST to a call that only reads.
    call_id = running_call_id.get() or new_call_id(request.method)
    has_xid = write_headers(request.headers, strict, call_id)
    request.extensions = {**request.extensions, "accede": has_xid}


def _heeded(response: Response) -> Response:
    # Not on the request, which other tasks may be sending too.
    response.extensions = {**response.extensions, "accede_call": running_call_id.get()}
    heed_marks(response.request.method, response.url, response.status_code, response.headers)
    return response


def _hook_each_call(client: Any, strict: bool, allow: Collection[int]) -> None:
    """Event hooks would miss errors, and would see the 401 that an authentication flow expects."""
    plain_send = client.send

    def send(request: Request, **options: Any) -> Any:
        with running_call(new_call_id(request.method)):
            return plain_send(request, **options)

    async def send_async(request: Request, **options: Any) -> Any:
        with running_call(new_call_id(request.method)):
            return await plain_send(request, **options)

    def send_strictly(request: Request, **options: Any) -> Any:
        wait_for_decision()
        if current_xid() is None:
            return send(request, **options)
        with _HttpxCall(request.method, request.url, allow) as call:
            response = send(request, **options)
            try:
                return _checked(response, call)
            except UsageError:
                response.close()
                raise

    async def send_strictly_async(request: Request, **options: Any) -> Any:
        await wait_for_decision_async()
        if current_xid() is None:
            return await send_async(request, **options)
        with _HttpxCall(request.method, request.url, allow) as call:
            response = await send_async(request, **options)
            try:
                return _checked(response, call)
            except UsageError:
                await response.aclose()
                raise

    if isinstance(client, AsyncClient):
        vars(client)["send"] = send_strictly_async if strict else send_async
    else:
        client.send = send_strictly if strict else send


class _HttpxCall(HttpCall):
    def fail_with(self, error: BaseException) -> None:
        # An event hook may call `raise_for_status`.
        if isinstance(error, HTTPStatusError) and error.response.is_error:
            self.check(error.response.status_code, error.response.headers)
        else:
            super().fail_with(error)


def _checked(response: Response, call: HttpCall) -> Response:
    call_id = response.extensions.get("accede_call")
    call.check_response(response.status_code, response.headers, call_id)
    if not response.is_closed:
        response.stream = _WatchedStream(response.stream, call)
    return response


class _WatchedStream(SyncByteStream, AsyncByteStream):
    def __init__(self, stream: Any, call: HttpCall) -> None:
        self._stream, self._call, self._body = stream, call, call.expect_body()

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
