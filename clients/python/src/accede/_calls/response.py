"""What all servers share: whether a request under an XID may report success, and when."""

import asyncio
import math
import time
from collections.abc import Iterable, Mapping
from concurrent.futures import Future

from .._context.scope import Scope, log
from .._context.waiting import in_thread, pauses
from .._context.work import Work, ask, ask_async, check_conflict, obstacle, pending
from .._coordinator.client import default_coordinator
from .._coordinator.member import CallError
from .._errors import AccedeError, BeginError
from .headers import (
    CALL,
    REFUSAL_TYPE,
    RETRYABLE,
    ROLLBACK_ONLY,
    WRITTEN,
    confirmation,
    may_write,
    onward_call_id,
    values_of,
)

_MAX_BUFFERED_BYTES = 1 << 20
_MAX_WAIT_SECONDS = 30
# Nothing tells whether a task will still end an idle local transaction.
_MAX_IDLE_SECONDS = 1
# Transports repeat these as they do a 5xx.
_RETRIED = (408, 429)
REDIRECTS_TO_GET = (301, 302, 303)
"""After these, a client may go on with a GET, and so never repeat its request."""
_BODY_HEADERS = ("content-type", "content-encoding")
_LOST = "a local transaction that was open when the response was produced did not commit"


class ResponseAbortedError(AccedeError):
    """Stops an application whose response was refused, or makes the server cut a body short."""


class Verdict:
    """Decides whether a request's work is in its transaction. A refusal is the caller's text."""

    def __init__(self, scope: Scope) -> None:
        self.scope = scope
        self.is_marked = False
        """The response, whether kept or replaced, must tell the caller to roll back."""
        self._open_at_response: set[Work] = set()
        self._failure: str | None = None
        self._is_server_error = self._has_tried_rollback = self._has_raised = False
        self._status: int | None = None
        self._permit_refusal: str | None = None

    @property
    def is_success(self) -> bool:
        return self._failure is None

    @property
    def marks(self) -> list[tuple[str, str]]:
        """The headers or trailers that tell the caller what became of its request."""
        written = (WRITTEN, "1" if self.scope.may_have_written and not self._is_excused else "0")
        flags = {ROLLBACK_ONLY: self.is_marked, RETRYABLE: self.scope.is_retryable}
        return [written, *((name, "1") for name, is_set in flags.items() if is_set)]

    def note_error_status(self, status: object, is_server_error: bool) -> None:
        self._failure, self._is_server_error = f"responded with {status}", is_server_error

    def note_error(self, error: BaseException) -> None:
        self._failure, self._is_server_error = f"raised {type(error).__name__}", True
        self._has_raised = True

    def note_produced(self) -> None:
        """The response may rely on what is pending now, so all of that must commit."""
        if self.is_success:
            ask(self.scope)
            self._open_at_response.update(pending(self.scope))

    async def note_produced_async(self) -> None:
        if self.is_success:
            await ask_async(self.scope)
            self._open_at_response.update(pending(self.scope))

    def finish(self) -> str | None:
        """Finishes the scope, and returns the refusal, if any."""
        self.scope.is_finished = True
        ask(self.scope)
        if permit := self._late_permit():
            self._permit_refusal = permit.result()
        refusal = self._refusal()
        if reason := self._reason_to_roll_back():
            return self._roll_back(reason) or refusal
        return refusal

    async def finish_async(self, wait: bool) -> str | None:
        """Like `finish`. With `wait`, other tasks first get time to end what is pending."""
        try:
            if wait:
                await self._wait()
        finally:
            self.scope.is_finished = True
        await ask_async(self.scope)
        if permit := self._late_permit():
            self._permit_refusal = await asyncio.wrap_future(permit)
        refusal = self._refusal()
        if reason := self._reason_to_roll_back():
            return await asyncio.wrap_future(in_thread(lambda: self._roll_back(reason))) or refusal
        return refusal

    def abort(self, error: BaseException) -> None:
        """For an error after which no response can be sent, or completed."""
        if rollback := self._start_abort(error):
            rollback.result()

    async def abort_async(self, error: BaseException) -> None:
        # A coroutine that is being closed must not wait.
        if (rollback := self._start_abort(error)) and not isinstance(error, GeneratorExit):
            await asyncio.wrap_future(rollback)

    def fail(self, error: Exception) -> str:
        """Returns the refusal for an error that came after a successful response was produced."""
        self.scope.is_finished = self.is_marked = self._has_raised = True
        log.error("a request in transaction %s failed late", self.scope.xid, exc_info=error)
        # Only the type: the message is the application's, and may not be meant for its callers.
        return self._text(f"it raised {type(error).__name__} after it had produced its response")

    @property
    def is_due(self) -> bool:
        """Whether the response must start while the application goes on."""
        return False

    @property
    def _can_refuse(self) -> bool:
        return self.is_success

    @property
    def _is_excused(self) -> bool:
        """Whether the request has failed, but its caller may repeat it despite its writes."""
        if self.is_success or not self.scope.is_safe_to_repeat:
            return False
        return not (self.is_marked or obstacle(self.scope, at_end=not self.is_due))

    async def _wait(self) -> None:
        scope, last_active = self.scope, time.monotonic()
        give_up = min(scope.deadline or math.inf, last_active + _MAX_WAIT_SECONDS)
        for pause in pauses(0.002, 0.1):
            await ask_async(scope)
            works, now = pending(scope, at_end=True), time.monotonic()
            self._open_at_response.update(works if self.is_success else ())
            if scope.rollback_reason or not works:
                return
            last_active = max(
                last_active, *(now if it.is_running else it.last_used for it in works)
            )
            if now + pause > min(give_up, last_active + _MAX_IDLE_SECONDS):
                return
            await asyncio.sleep(pause)

    def _late_permit(self) -> Future[str | None] | None:
        """An error needs none, because after a write it rolls the transaction back anyway."""
        scope = self.scope
        if not (scope.late_permit and self.is_success) or scope.is_safe_to_repeat:
            return None
        # This notices commits that no hook has seen.
        pending(scope)
        return scope.late_permit() if scope.may_have_written else None

    def _objection(self) -> str | None:
        """Says why a response that is no error does not stand for a success."""
        scope, status = self.scope, self._status
        if not scope.may_have_written:
            if status in REDIRECTS_TO_GET and may_write(scope.request.partition(" ")[0]):
                return (
                    f"{scope.request} was redirected with {status} before it did anything, as to "
                    "a login page; authenticate the call, use the final URL, or respond with 2xx"
                )
        elif scope.handled_exception and status and status < 300 and not scope.is_safe_to_repeat:
            self._failure = f"raised {scope.handled_exception}, which became the status {status}"
            return (
                f"{scope.request} wrote, and then {self._failure}; raise before writing, or if its "
                "writes are idempotent, call accede.safe_to_repeat"
            )
        return self._permit_refusal

    def _refusal(self) -> str | None:
        can_refuse = self._can_refuse
        if self.is_success:
            check_conflict(self.scope)
        reason = obstacle(self.scope, at_end=not self.is_due)
        if (
            reason is None
            and self.is_success
            and not all(it.has_committed for it in self._open_at_response)
        ):
            reason = _LOST
        if self.is_success:
            # Also beside another reason, because this may find that the request has failed.
            objection = self._objection()
            reason = reason or objection
        if reason is None:
            return None
        refusal = self._text(reason) if can_refuse else None
        if not self.is_marked:
            log.warning("a request tells its caller to roll back %s: %s", self.scope.xid, reason)
        self.is_marked = True
        return refusal

    def _start_abort(self, error: BaseException) -> Future[str | None] | None:
        if self.scope.xid is None:
            return None
        self.scope.is_finished = True
        if not isinstance(error, Exception):
            # A canceled request's handler may still be running in a thread.
            self.scope.at_end = None
        self.note_error(error)
        reason = self._reason_to_roll_back()
        return in_thread(lambda: self._roll_back(reason)) if reason else None

    def _reason_to_roll_back(self) -> str | None:
        """A transport that repeats a failed request hides its mark, and both would commit."""
        if self.is_success or self._has_tried_rollback or self._is_excused:
            return None
        may_still_write = self._is_server_error and pending(self.scope)
        if not (may_still_write or self.scope.may_have_written):
            return None
        reason = f"{self.scope.request} wrote, and then {self._failure}"
        if not (self.is_marked or self.scope.is_safe_to_repeat):
            reason += "; if its writes are idempotent, call accede.safe_to_repeat"
        self.is_marked = self._has_tried_rollback = True
        return reason

    def _roll_back(self, reason: str) -> str | None:
        """Returns a refusal, which no transport repeats, unless the coordinator confirms."""
        xid = str(self.scope.xid)
        try:
            default_coordinator()._roll_back_promptly(xid, reason)
        except (BeginError, CallError) as error:
            log.warning("%s, but cannot roll back transaction %s: %s", reason, xid, error)
            return self._text(reason)
        log.warning("rolled back transaction %s: %s", xid, reason)
        return None

    def _text(self, reason: str) -> str:
        text = f"this service's work is not complete, so roll back {self.scope.xid}: {reason}"
        return text.encode(errors="replace").decode()


class BufferedResponse(Verdict):
    """Follows an HTTP response that the middleware holds back.

    The middleware calls `start`, then `add` for each chunk. When `is_due`, it finishes the scope
    and sets `is_released`. The chunk that completes the body is always held to the very end.
    """

    def __init__(self, scope: Scope) -> None:
        super().__init__(scope)
        self.is_started = self.is_released = self._is_event_stream = False
        self._size, self._length = 0, math.inf
        self._body_headers: list[tuple[str, str]] = []

    def start(self, status: int, headers: Iterable[tuple[str, str]]) -> None:
        headers = list(headers)
        self._body_headers = [it for it in headers if it[0].lower() in _BODY_HEADERS]
        fields = {name.lower(): value.strip().lower() for name, value in headers}
        self.is_started, self._status, self._failure = True, status, None
        if (call_id := self.scope.call_id) and fields.get(WRITTEN) == "1":
            # The response may be that of a service to which the request was passed on.
            self.scope.has_written |= onward_call_id(call_id) in values_of(fields.get(CALL, ""))
        if status >= 400:
            self.note_error_status(status, is_server_error=status >= 500 or status in _RETRIED)
        self._is_event_stream, self._length = _is_event_stream(fields), _length(fields)

    def add(self, size: int, is_last: bool = False) -> None:
        self._size += size
        if is_last:
            self._length = self._size
        if self.is_released and self._can_refuse and self.scope.rollback_reason is not None:
            raise ResponseAbortedError(self._text(self.scope.rollback_reason))

    @property
    def _can_refuse(self) -> bool:
        # An error that has left without the mark can only be cut short.
        return self.is_success or (self.is_released and not self.is_marked)

    @property
    def own_headers(self) -> list[tuple[str, str]]:
        """What the middleware adds to the response, or to its replacement."""
        return [*confirmation(self.scope), *self.marks]

    def replacement(self, refusal: str, body: bytes) -> tuple[list[tuple[str, str]], bytes]:
        """Returns the headers and the body of the 424. `body` is the application's, if complete.

        That is kept if the application could know of the failure. After work that was lost or left
        pending, it only claims a success.
        """
        is_aware = not self.is_success or self.scope.rollback_reason is not None
        headers = self._body_headers
        if not (body and is_aware) or self._has_raised:
            headers, body = [("Content-Type", REFUSAL_TYPE)], refusal.encode()
        return [*headers, ("Content-Length", str(len(body))), *self.own_headers], body

    @property
    def is_complete(self) -> bool:
        return self._size >= self._length

    @property
    def is_due(self) -> bool:
        is_stream = self._is_event_stream or self._size > _MAX_BUFFERED_BYTES
        return is_stream and not self.is_complete and not self.is_released

    @property
    def is_replaceable(self) -> bool:
        return self.is_started and self.is_success and not self.is_released


def may_start_early(headers: Mapping[str, str]) -> bool:
    """Whether a called service may have released this response before it was done."""
    return _is_event_stream(headers) or _length(headers) > _MAX_BUFFERED_BYTES


def _is_event_stream(headers: Mapping[str, str]) -> bool:
    return headers.get("content-type", "").startswith("text/event-stream")


def _length(headers: Mapping[str, str]) -> float:
    length = headers.get("content-length", "")
    return int(length) if length.isdecimal() else math.inf
