"""Sends the current transaction with the requests of a `requests.Session`."""

from collections.abc import Callable, Collection, Iterator
from typing import Any

from requests import PreparedRequest, Response, Session
from urllib3.exceptions import ConnectTimeoutError

from ._calls.headers import CALL, new_call_id, write_headers
from ._calls.methods import hidden_method
from ._calls.outgoing import HttpCall, heed_marks, running_call, running_call_id, sending
from ._coordinator.late_work import wait_for_decision
from ._coordinator.process import note_client
from ._errors import UsageError

__all__ = ["install"]


def install[T: Session](session: T, *, strict: bool = True, allow: Collection[int] = ()) -> T:
    """Hooks a session, which any number of transactions can then share. Returns the session.

    With `strict`, the transaction rolls back if a call fails, or gets a status of 400 or above that
    is not in `allow`.
    """
    note_client(strict)
    plain_send: Callable[..., Response] = hidden_method(session, "send")

    def send(request: PreparedRequest, call_id: str | None, options: dict[str, Any]) -> Response:
        with running_call(call_id), sending(request.method, request.url, strict):
            return plain_send(request, **options)

    def send_with_xid(request: PreparedRequest, **options: Any) -> Response:
        wait_for_decision()
        # A copy, because the caller may send its request again outside the transaction.
        request = request.copy()
        # On both sides of the application's hooks, which may raise or replace the response.
        hooks = [hook for hook in request.hooks.get("response", ()) if hook is not _heed]
        request.hooks = {**request.hooks, "response": [_heed, *hooks, _heed]}
        call_id = _call_id(request)
        if not write_headers(request.headers, strict, call_id) or not strict:
            return send(request, call_id, options)
        with HttpCall(request.method, request.url, allow) as call:
            response = send(request, call_id, options)
            _check_retries(response, call)
            try:
                call.check_response(response.status_code, response.headers, call_id)
            except UsageError:
                response.close()
                raise
            responses = [*response.history, response]
            call.check_redirects(
                (it.request.method, it.status_code, it.headers) for it in responses
            )
        if options.get("stream", session.stream):
            _watch_body(response, call)
        return response

    session.send = send_with_xid  # type: ignore[method-assign,assignment,unused-ignore]
    return session


def _call_id(request: PreparedRequest) -> str | None:
    """`send` calls itself for a redirect, with a copy of the headers. That is the same call."""
    running = running_call_id.get()
    is_same_call = running is not None and request.headers.get(CALL) == running
    return running if is_same_call else new_call_id(request.method)


def _heed(response: Response, **options: Any) -> None:
    heed_marks(response.request.method, response.url, response.status_code, response.headers)


def _check_retries(response: Response, call: HttpCall) -> None:
    """An attempt that urllib3 has repeated may have left part of its work in the transaction."""
    retries = getattr(response.raw, "retries", None)
    for attempt in retries.history if retries else ():
        if attempt.status:
            call.check(attempt.status, {})
        elif attempt.error and not isinstance(attempt.error, ConnectTimeoutError):
            call.fail_with(attempt.error)


def _watch_body(response: Any, call: HttpCall) -> None:
    # One of the application's hooks may have read it.
    if response._content_consumed:
        return
    iter_content, body = response.iter_content, call.expect_body()

    def watched(*args: Any, **kwargs: Any) -> Iterator[Any]:
        with call.reading():
            yield from iter_content(*args, **kwargs)
        body.end(committed=True)

    response.iter_content = watched
