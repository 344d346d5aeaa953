"""Middleware for Flask and other WSGI applications."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, suppress
from http import HTTPStatus
from typing import Any

from ._calls.body import BufferedBody
from ._calls.headers import (
    REFUSAL_TYPE,
    REPLACED,
    lost_marks,
    read_environ,
    refusal_marks,
    showing_onward_id,
)
from ._calls.permits import ask_permit, is_served_further_out
from ._calls.response import BufferedResponse, ResponseAbortedError
from ._context.scope import Resumable, Scope, log
from ._errors import InvalidXidError

__all__ = ["XidMiddleware"]

_App = Callable[..., Iterable[bytes]]


class XidMiddleware:
    """Runs each request in the transaction that its headers name.

    Under an XID, the response is held until the application is done, and a success becomes a 424
    if the request's work is not in the transaction. A repeat of a call that may have written gets a
    424, and does not run.

    Invalid headers get a 400. With `strict`, so does a request without a transaction, unless its
    method is GET, HEAD, OPTIONS or TRACE. Other requests without one are ordinary, unless
    `local_by_default` is False.
    """

    def __init__(self, app: _App, *, strict: bool = False, local_by_default: bool = True) -> None:
        self._app, self._strict, self._local_by_default = app, strict, local_by_default

    def __call__(
        self, environ: dict[str, Any], start_response: Callable[..., Any]
    ) -> Iterable[bytes]:
        try:
            scope = read_environ(environ, self._strict, self._local_by_default)
        except InvalidXidError as error:
            return _refuse(start_response, "400 Bad Request", str(error), *refusal_marks(error))
        if is_served_further_out(scope):
            return self._app(environ, start_response)
        if refusal := ask_permit(scope):
            status = f"{refusal.status} {HTTPStatus(refusal.status).phrase}"
            return _refuse(start_response, status, refusal.text, *refusal.headers)
        if scope.xid is not None:
            with showing_onward_id(environ, scope):
                return _Exchange(scope, start_response).run(self._app, environ)
        app = _LostExchange(self._app, scope).run if scope.is_lost else self._app
        with ExitStack() as ending:
            ending.callback(scope.end)
            with (steps := Resumable(scope)):
                body = app(environ, start_response)
            # Servers recognize these types, to set Content-Length or to use sendfile.
            if type(body) in (list, tuple, environ.get("wsgi.file_wrapper")):
                return body
            ending.pop_all()
        return _Body(body, steps, scope)


class _Body:
    """An application's body, which is iterated and closed in the request's scope, and ends that."""

    def __init__(self, body: Iterable[bytes], steps: Resumable, scope: Scope) -> None:
        self._body, self._steps, self._scope = body, steps, scope
        self._close = getattr(body, "close", None)

    def __iter__(self) -> Iterator[bytes]:
        return self._steps.iterate(self._body)

    def close(self) -> None:
        close, self._close = self._close, None
        try:
            if close:
                with self._steps:
                    close()
        finally:
            self._scope.end()


class _LostExchange:
    """One request whose caller has lost its XID, and must learn of a refused write.

    The headers wait until the application returns, because Flask's teardown may still commit.
    """

    def __init__(self, app: _App, scope: Scope) -> None:
        self._app, self._scope = app, scope
        self._head: tuple[Any, ...] | None = None
        self._is_holding = True

    def run(self, environ: dict[str, Any], start_response: Callable[..., Any]) -> Iterable[bytes]:
        self._start_response = start_response
        try:
            body = self._app(environ, self._hold_head)
        except Exception:
            if not (self._is_holding and self._scope.rollback_reason):
                raise
            # The server's own error page would lack the mark.
            log.exception("a request without its XID failed")
            text = "Internal Server Error"
            return _refuse(start_response, f"500 {text}", text, *lost_marks(self._scope))
        self._release()
        return body

    def _hold_head(self, *head: Any, exc_info: Any = None) -> Callable[[bytes], None]:
        self._head = (*head, exc_info) if exc_info else head
        if not self._is_holding:
            self._release()
        return self._write

    def _write(self, chunk: bytes) -> None:
        self._release()
        self._write_through(chunk)

    def _release(self) -> None:
        head, self._head, self._is_holding = self._head, None, False
        if head:
            status, headers, *error = head
            marked = [*headers, *lost_marks(self._scope)]
            self._write_through = self._start_response(status, marked, *error)


class _Exchange:
    """One request under an XID. As an iterable, it is the body of a response that streams."""

    def __init__(self, scope: Scope, start_response: Callable[..., Any]) -> None:
        scope.ends_synchronously = True
        self._start_response, self._steps = start_response, Resumable(scope)
        self._response = BufferedResponse(scope)
        self._buffered = BufferedBody(self._response)
        self._body = _Body((), self._steps, scope)
        self._head: tuple[str, Any] | None = None
        self._refusal: str | None = None

    def run(self, app: _App, environ: dict[str, Any]) -> Iterable[bytes]:
        try:
            body = self._produce(app, environ)
        except BaseException as error:
            self._response.scope.is_finished = True
            if self._refusal is None:
                if not isinstance(error, Exception) or not self._response.is_replaceable:
                    if page := self._error_page(error):
                        return page
                    raise
                self._refusal = self._response.fail(error)
        if self._refusal is None:
            return body
        with suppress(Exception):
            self.close()
        return self._replace(self._refusal)

    def __iter__(self) -> Iterator[bytes]:
        return self._buffered.stream(self._rest)

    def close(self) -> None:
        self._body.close()

    def _replace(self, refusal: str) -> list[bytes]:
        headers, body = self._response.replacement(refusal, self._buffered.whole)
        self._start_response("424 Failed Dependency", headers)
        return [body]

    def _error_page(self, error: BaseException) -> list[bytes] | None:
        """Replaces the server's own error page, if that would lack the mark."""
        response = self._response
        with suppress(Exception):
            self.close()
        if response.is_released or not isinstance(error, Exception):
            response.abort(error)
            return None
        response.note_error(error)
        refusal = response.finish()
        if not response.is_marked:
            return None
        log.error("a request in transaction %s failed", response.scope.xid, exc_info=error)
        if refusal is not None:
            return self._replace(refusal)
        text = "Internal Server Error"
        return _refuse(self._start_response, f"500 {text}", text, *response.own_headers)

    def _produce(self, app: _App, environ: dict[str, Any]) -> Iterable[bytes]:
        with self._steps:
            body = app(environ, self._hold_head)
        self._body = _Body(body, self._steps, self._response.scope)
        self._rest = self._until_closed()
        result: Iterable[bytes] = self
        if type(body) is environ.get("wsgi.file_wrapper") and not self._buffered.chunks:
            result = body
            self._response.scope.end()
        elif self._buffered.read(self._rest):
            result = self._buffered.chunks
        if not self._response.is_released:
            self._release()
        return result

    def _until_closed(self) -> Iterator[bytes]:
        yield from self._body
        self._response.note_produced()
        self._body.close()

    def _hold_head(self, status: str, headers: Any, exc_info: Any = None) -> Callable[..., None]:
        if self._response.is_released:
            self._start_response(status, headers, exc_info)
        self._buffered.chunks.clear()
        self._head = status, headers
        self._response.start(int(status[:3]), headers)
        self._response.note_produced()
        return self._write

    def _write(self, chunk: bytes) -> None:
        self._buffered.add(chunk)
        if self._response.is_due:
            self._release()
        if self._refusal is not None:
            raise ResponseAbortedError(self._refusal)
        for released in self._buffered.take():
            self._write_through(released)

    def _release(self) -> None:
        self._refusal = self._response.finish()
        if self._refusal is None and self._head:
            self._response.is_released = True
            status, headers = self._head
            kept = [header for header in headers if header[0].lower() not in REPLACED]
            self._write_through = self._start_response(status, kept + self._response.own_headers)


def _refuse(
    start_response: Callable[..., Any], status: str, text: str, *more: tuple[str, str]
) -> list[bytes]:
    start_response(status, [("Content-Type", REFUSAL_TYPE), *more])
    return [text.encode()]
