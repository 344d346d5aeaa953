"""What the clients share: a failed call makes its transaction roll back."""

from collections.abc import Callable, Collection, Container, Iterable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Self
from urllib.parse import urlsplit

from .._context.scope import Scope, attempts, current_scope
from .._context.work import Work
from .._errors import UsageError
from .headers import CALL, JOINED, RETRYABLE, ROLLBACK_ONLY, WRITTEN, may_write, values_of
from .response import REDIRECTS_TO_GET, may_start_early

_MARKED = "got the status {}, marked rollback-only"
# These redirects ask for the same request elsewhere, so nothing was done.
_NOT_HANDLED = (307, 308)

running_call_id: ContextVar[str | None] = ContextVar("accede_call", default=None)
"""The id of the call that a client is sending, for the requests of its redirects."""


class Call(Work):
    """A call to another service, which is pending work until it ends."""

    def __init__(self, name: str, may_be_late: bool) -> None:
        super().__init__()
        self._name, self._scope, self.is_running = name, current_scope(), True
        # First, so that a scope that is finishing either sees this call or refuses it.
        self.join(self._scope)
        if self._scope.is_finished and not may_be_late:
            self.end(committed=True)
            raise UsageError(self._scope.note_refusal(f"make the call {name}"))
        if not may_be_late:
            self.forbid_retry(self._scope, f"the call {name}")

    def problem(self, scope: Scope) -> str | None:
        if self.has_ended:
            return None
        return f"the call {self._name} was still running at the end; wait for it"

    def fail(self, how: str) -> None:
        _fail(self._scope, self._name, how)

    def fail_as_marked(self, status: object) -> None:
        self.fail(_MARKED.format(status))

    def fail_with(self, error: BaseException) -> None:
        # Without a response, nobody knows how much of its work the other service has done.
        # Only the type, because the message may have the URL's credentials or query.
        self.fail(f"failed with {type(error).__name__}")

    def check_joined(self, headers: Mapping[str, str], call_id: str | None) -> None:
        if self._scope.xid not in values_of(headers.get(JOINED, "")):
            problem = (
                f"the call {self._name} succeeded without confirming transaction "
                f"{self._scope.xid}, so its writes may survive a rollback; add the middleware to "
                f"that service, let gateways pass x-accede-xid and {JOINED}, or make the call in "
                "accede.local"
            )
        elif call_id and call_id not in values_of(headers.get(CALL, "")):
            problem = (
                f"the call {self._name} succeeded without confirming its {CALL}, so it may have "
                "run twice; upgrade the called service's package, and let gateways pass the "
                "x-accede- headers"
            )
        else:
            return
        self._scope.roll_back_only(problem)
        raise UsageError(problem)

    def check_allowed(self, status: object, written: str) -> None:
        """Takes an error status that the client allows, and its header `x-accede-written`."""
        if "1" in values_of(written):
            self.fail(
                f"got the allowed status {status} after a write; let that service fail before "
                "writing"
            )

    @contextmanager
    def reading(self) -> Iterator[None]:
        """Watches a body, since a service that fails after its status cuts the body short."""
        try:
            yield
        except GeneratorExit:
            raise
        except BaseException as error:
            self.fail_with(error)
            raise


class HttpCall(Call):
    """A strict client's call. As a context manager, it ends the call."""

    def __init__(self, method: object, url: object, allow: Collection[int]) -> None:
        self._may_write = may_write(method)
        super().__init__(http_name(method, url), may_be_late=not self._may_write)
        self._allow, self._may_fail_late = allow, False

    def check(self, status: int, headers: Mapping[str, str]) -> None:
        if status < 400:
            return
        if status in self._allow:
            self.check_allowed(status, headers.get(WRITTEN, ""))
        else:
            self.fail(f"got the status {status}")
            # Again, because another task may have begun a call while the body was arriving.
            note_retryable(self._scope, headers)

    def check_response(self, status: int, headers: Mapping[str, str], call_id: str | None) -> None:
        """If this raises UsageError, the client must close the response."""
        self.check(status, headers)
        if self._may_write and status < 400 and status not in _NOT_HANDLED:
            self.check_joined(headers, call_id)
            self._may_fail_late = status != 204 and may_start_early(headers)

    def check_redirects(self, responses: Iterable[tuple[object, int, Mapping[str, str]]]) -> None:
        """Takes the method, status and headers of each of the call's responses, in order.

        A gateway's redirect turns a POST into a GET, which its service would confirm all the same.
        """
        for method, status, headers in reversed(list(responses)):
            if not may_write(method):
                continue
            is_handled = self._scope.xid in values_of(headers.get(JOINED, ""))
            if status in REDIRECTS_TO_GET and (not is_handled or headers.get(WRITTEN) == "0"):
                self.fail(
                    f"was redirected with {status} before it did anything, as to a login page; "
                    "authenticate the call, or use the final URL"
                )
            return

    def expect_body(self) -> Work:
        """Returns what the client must end when the rest of the response has arrived."""
        body = _UnreadBody(self._name)
        if self._may_fail_late:
            body.join(self._scope)
        return body

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if error is not None:
            self.fail_with(error)
        self.end(committed=True)


class _UnreadBody(Work):
    counts_only_at_end = True

    def __init__(self, call: str) -> None:
        super().__init__()
        self._call = call

    def problem(self, scope: Scope) -> str | None:
        return (
            f"the response to the call {self._call} was not read to its end, so that service may "
            "have failed unnoticed; read it inside the transaction, or call in accede.local"
        )


def note_lenient_call(name: str) -> None:
    """Tells each enclosing `retry` of a call that may write."""
    for attempt in attempts.get():
        if attempt.xid and attempt.xid == current_scope().xid:
            attempt.lenient_call = f"the call {name}"


def note_lenient_request(method: object, url: object) -> None:
    if attempts.get() and may_write(method):
        note_lenient_call(http_name(method, url))


def note_written(scope: Scope, written: str, is_unsafe: bool = True) -> None:
    """Takes a call's header `x-accede-written`. What the call has written, its caller has too."""
    values = values_of(written)
    if scope.xid and ("1" in values or (is_unsafe and "0" not in values)):
        scope.note_write()


def note_retryable(scope: Scope, names: Container[str]) -> None:
    """Takes the names of a response's headers or trailers."""
    if scope.xid and RETRYABLE in names:
        scope.is_retryable = True


def expect_response(method: object = "POST") -> Callable[[], None]:
    """Counts an unsafe call as a write. Call the result once `note_written` has its response."""
    scope, call = current_scope(), object()
    if scope.xid and may_write(method):
        scope.unanswered_calls.add(call)
        scope.note_progress()
    return lambda: scope.unanswered_calls.discard(call)


@contextmanager
def running_call(call_id: str | None) -> Iterator[None]:
    outer = running_call_id.get()
    running_call_id.set(call_id)
    try:
        yield
    finally:
        # An abandoned coroutine is closed in whichever task the garbage collector interrupts.
        if running_call_id.get() is call_id:
            running_call_id.set(outer)


@contextmanager
def sending(method: object, url: object, strict: bool) -> Iterator[None]:
    """Surrounds one request of any hooked client."""
    if not strict:
        note_lenient_request(method, url)
    note_answered = expect_response(method)
    yield
    note_answered()


def heed_marks(method: object, url: object, status: int, headers: Mapping[str, str]) -> None:
    """Passes on a called service's writes and its rollback-only, which no client may ignore."""
    is_unsafe = may_write(method) and status not in _NOT_HANDLED
    note_written(current_scope(), headers.get(WRITTEN, ""), is_unsafe)
    if ROLLBACK_ONLY in headers:
        _fail(current_scope(), http_name(method, url), _MARKED.format(status))
    note_retryable(current_scope(), headers)


def _fail(scope: Scope, name: str, how: str) -> None:
    if (scope.xid or scope.is_lost) and scope.rollback_reason is None:
        scope.roll_back_only(f"the call {name} {how}")


def http_name(method: object, url: object) -> str:
    parts = urlsplit(str(url))
    return f"{method} {parts.scheme}://{parts.netloc.rpartition('@')[2]}{parts.path}"
