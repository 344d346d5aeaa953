"""Verifies and runs one request of the coordinator for an action, whichever server has it."""

import hashlib
import json
import threading
from collections import OrderedDict
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from http import HTTPStatus
from typing import TYPE_CHECKING, Any

from .._calls.headers import CALLBACK_ID, REFUSAL_TYPE
from .._context.scope import log
from .._coordinator.client import Outcome, default_coordinator
from .._coordinator.member import CallError
from .._errors import RefusedError, VerificationError, describe
from .._transactions.hook import off_loop
from .handlers import Awaiter, Call, Handler
from .remote_work import encoded

if TYPE_CHECKING:
    from .action import Action
    from .registry import Actions

MAX_BODY_BYTES = 2 << 20
_MAX_REMEMBERED = 10_000
_OUTCOME_SECONDS = 3
_HANDLERS = {"run": "run", "confirm": "confirm", "compensate": "cancel"}
_FIELDS = {"xid": str, "branch": int, "step": str, "direction": str}

_remembering = threading.Lock()
_seen: OrderedDict[bytes, None] = OrderedDict()


@dataclass(frozen=True)
class Request:
    method: str
    headers: dict[str, str]
    """With names in lowercase."""
    body: bytes | None
    """None if it is too large."""


@dataclass(frozen=True)
class Response:
    status: HTTPStatus
    body: bytes = b""

    @property
    def headers(self) -> list[tuple[str, str]]:
        if self.status is HTTPStatus.NO_CONTENT:
            # Tells this success from that of a catch-all route.
            return [("accede-handled", "true")]
        kind = "application/json" if self.status is HTTPStatus.OK else REFUSAL_TYPE
        allow = [("allow", "POST")] if self.status is HTTPStatus.METHOD_NOT_ALLOWED else []
        return [("content-type", kind), ("content-length", str(len(self.body))), *allow]


class _RejectedError(Exception):
    def __init__(self, status: HTTPStatus, text: str) -> None:
        self.response = _text(status, text)


def respond(actions: Actions, request: Request, awaiter: Awaiter | None = None) -> Response:
    try:
        job = _accept(actions, request)
    except _RejectedError as rejection:
        return rejection.response
    try:
        response = job.succeed(job.handler.run(job.call, job.input, awaiter))
    except Exception as error:
        response = job.fail(error)
    if job.may_have_acted(response):
        with job.canceling():
            if job.has_rolled_back():
                job.action._handlers["cancel"].run(job.cancel_call(response), job.input, awaiter)
    return response


async def respond_async(actions: Actions, request: Request) -> Response:
    try:
        job = await off_loop(lambda: _accept(actions, request))
    except _RejectedError as rejection:
        return rejection.response
    try:
        response = job.succeed(await job.handler.run_async(job.call, job.input))
    except Exception as error:
        response = job.fail(error)
    if job.may_have_acted(response):
        with job.canceling():
            if await off_loop(job.has_rolled_back):
                await job.action._handlers["cancel"].run_async(job.cancel_call(response), job.input)
    return response


@dataclass(frozen=True)
class _Job:
    action: Action[Any, Any]
    kind: str
    call: Call
    body: bytes

    @property
    def handler(self) -> Handler:
        return self.action._handlers[self.kind]

    @property
    def input(self) -> object:
        """Decoded again, because a handler may change it."""
        return json.loads(self.body).get("input")

    def succeed(self, result: object) -> Response:
        if self.kind == "run":
            return Response(HTTPStatus.OK, encoded("result", self.action.name, result))
        return Response(HTTPStatus.NO_CONTENT)

    def fail(self, error: Exception) -> Response:
        if isinstance(error, RefusedError):
            return _text(HTTPStatus.GONE, describe(error))
        what = f"the {self.kind} handler of action {self.action.name!r}"
        log.error("%s failed in transaction %s", what, self.call.xid, exc_info=error)
        text = f"{what} raised {type(error).__name__}: {describe(error)[:500]}"
        return _text(HTTPStatus.SERVICE_UNAVAILABLE, text)

    def may_have_acted(self, response: Response) -> bool:
        """Such a saga step may have outlasted its attempt, and been overtaken by its cancel."""
        return self.kind == "run" and response.status is not HTTPStatus.GONE

    def has_rolled_back(self) -> bool:
        return _outcome(self.action._actions, self.call.xid) is Outcome.ROLLED_BACK

    def cancel_call(self, response: Response) -> Call:
        result = json.loads(response.body) if response.status is HTTPStatus.OK else None
        call = self.call
        return self.action._call_for("cancel", call.xid, call.branch, result, call.results)

    @contextmanager
    def canceling(self) -> Iterator[None]:
        try:
            yield
        except Exception:
            log.exception(
                "step %r of transaction %s may have taken effect after its cancel; if the "
                "transaction rolled back, undo it by hand (its key is %s)",
                self.action.name,
                self.call.xid,
                self.call.key,
            )


def _accept(actions: Actions, request: Request) -> _Job:
    fields = _verified(actions, request)
    name, kind = fields["step"].partition("#")[0], _HANDLERS[fields["direction"]]
    action = actions._defined.get(name)
    if action is None or kind not in action._handlers:
        missing = f"{kind} handler for the action {name!r}" if action else f"action {name!r}"
        known = ", ".join(sorted(actions._defined)) or "none"
        raise _RejectedError(
            HTTPStatus.NOT_FOUND,
            f"this service has no {missing}; import its module at startup. Its actions: {known}",
        )
    if kind == "run":
        if action._confirms or "cancel" not in action._handlers:
            text = f"action {name!r} cannot be a saga step, which needs a cancel and no confirm"
            raise _RejectedError(HTTPStatus.GONE, text)
        _check_active(actions, fields["xid"])
    call = action._call_for(
        kind, fields["xid"], fields["branch"], fields.get("result"), fields.get("results")
    )
    return _Job(action, kind, call, request.body or b"")


def _verified(actions: Actions, request: Request) -> dict[str, Any]:
    if request.method != "POST":
        raise _RejectedError(HTTPStatus.METHOD_NOT_ALLOWED, "the coordinator's calls use POST")
    if request.body is None:
        raise _RejectedError(HTTPStatus(413), f"the body is too large; {MAX_BODY_BYTES} bytes fit")
    try:
        id_ = actions._endpoint().verifier.verify(request.headers, request.body)
    except VerificationError as error:
        raise _RejectedError(HTTPStatus.UNAUTHORIZED, str(error)) from None
    if not CALLBACK_ID.fullmatch(id_):
        text = f"the request {id_} is not for an action; give messages their own URL"
        raise _RejectedError(HTTPStatus.UNAUTHORIZED, text)
    if not _is_new(f"{id_}.{request.headers['webhook-timestamp']}.".encode() + request.body):
        raise _RejectedError(HTTPStatus.UNAUTHORIZED, f"the request {id_} is a replay")
    fields = _parse(request.body)
    if id_ != f"{fields['xid']}-{fields['branch']}-{fields['direction']}":
        raise _RejectedError(HTTPStatus.UNAUTHORIZED, f"the id {id_} is not that of the body")
    if fields["direction"] not in _HANDLERS:
        text = f"the direction {fields['direction']!r} is unknown; upgrade the package accede"
        raise _RejectedError(HTTPStatus.BAD_REQUEST, text)
    return fields


def _is_new(signed: bytes) -> bool:
    digest = hashlib.sha256(signed).digest()
    with _remembering:
        if digest in _seen:
            return False
        _seen[digest] = None
        if len(_seen) > _MAX_REMEMBERED:
            _seen.popitem(last=False)
        return True


def _parse(body: bytes) -> dict[str, Any]:
    try:
        fields = json.loads(body)
    except ValueError, RecursionError:
        fields = None
    if (
        isinstance(fields, dict)
        and all(type(fields.get(name)) is kind for name, kind in _FIELDS.items())
        and isinstance(fields.get("results") or {}, dict)
    ):
        return fields
    text = f"the body is not a JSON object with {', '.join(_FIELDS)}"
    raise _RejectedError(HTTPStatus.BAD_REQUEST, text)


def _check_active(actions: Actions, xid: str) -> None:
    """A step that arrives after the decision may have been compensated already."""
    try:
        if _outcome(actions, xid) is Outcome.ACTIVE:
            return
    except Exception as error:
        if not (isinstance(error, CallError) and error.is_unknown_xid):
            text = f"cannot tell whether transaction {xid} is still active: {error}"
            raise _RejectedError(HTTPStatus.SERVICE_UNAVAILABLE, text) from None
    raise _RejectedError(HTTPStatus.GONE, f"transaction {xid} is no longer active")


def _outcome(actions: Actions, xid: str) -> Outcome:
    return (actions._coordinator or default_coordinator())._poll(xid, _OUTCOME_SECONDS).outcome


def _text(status: HTTPStatus, text: str) -> Response:
    return Response(status, text.encode(errors="replace"))
