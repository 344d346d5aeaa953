"""Reads and writes the HTTP headers that carry a transaction."""

import hashlib
import re
import secrets
import time
from collections.abc import Callable, Container, Iterator, Mapping, MutableMapping
from contextlib import contextmanager
from typing import Any

from .._context.scope import Origin, Scope, current_scope, log
from .._context.unmarked import note_lost_request, note_serving
from .._context.xid import parse_xid
from .._coordinator.client import default_coordinator
from .._coordinator.member import CallError
from .._coordinator.proofs import proofs_of
from .._errors import BeginError, InvalidXidError

_XID = "x-accede-xid"
_SEATA_XID = "tx_xid"
_DEADLINE = "x-accede-deadline-ms"
_CONTEXT = "x-accede-context"
_MAX_DEADLINE_MS = 2**32 - 1

CALL = "x-accede-call"
PROOF = "x-accede-proof"
LOST = (_CONTEXT, "none")
HEADERS = (_XID, _SEATA_XID, PROOF, _DEADLINE, _CONTEXT, CALL)
ROLLBACK_ONLY = "x-accede-rollback-only"
JOINED = "x-accede-joined"
WRITTEN = "x-accede-written"
RETRYABLE = "x-accede-retryable"
REPLACED = (WRITTEN, CALL)
"""The headers of a response that an application may have copied from another service's."""
SAFE_METHODS = ("GET", "HEAD", "OPTIONS", "TRACE")
REFUSAL_TYPE = "text/plain; charset=utf-8"
CALLBACK_ID = re.compile(r"[0-9a-f]{16}-[0-9]+-\w+")
"""The `webhook-id` of an action or a saga step: XID-BRANCH-DIRECTION."""
action_bases: set[str] = set()
"""The paths of the URLs of this process's `Actions`."""
action_names: set[str] = set()


class MissingXidError(InvalidXidError):
    """A strict service got a request without a transaction."""

    def __init__(self, is_lost: bool) -> None:
        super().__init__(
            f"this service requires a transaction, and the request has no header {_XID}; nothing "
            "was done. Usual causes: the caller's HTTP client does not send it, or the call was "
            "made in another thread or outside any transaction"
        )
        self.is_lost = is_lost


def refusal_marks(error: InvalidXidError) -> list[tuple[str, str]]:
    """A caller that has lost its XID may ignore the status, and commit without this request."""
    return [(ROLLBACK_ONLY, "1")] if isinstance(error, MissingXidError) and error.is_lost else []


def outgoing_headers() -> dict[str, str]:
    """Returns the headers that make a request part of the current transaction, if there is one."""
    scope = current_scope()
    if scope.xid is None:
        return {}
    headers = {_XID: scope.xid}
    if proofs := proofs_of(scope.xid) or _fetch_proofs(scope.xid):
        headers[PROOF] = ",".join(proofs)
    if scope.deadline is not None:
        headers[_DEADLINE] = str(max(0, int((scope.deadline - time.monotonic()) * 1000)))
    return headers


def _fetch_proofs(xid: str) -> list[str]:
    """A process lacks the key only while all its XIDs have come from `use_xid`."""
    try:
        default_coordinator()._check_proof({})
    except (BeginError, CallError) as error:
        log.warning("a call in transaction %s has no proof, and may be refused: %s", xid, error)
    return proofs_of(xid)


def new_call_id(method: object) -> str | None:
    """What lets the called service recognize a repeat of a call that may write.

    The call keeps it through its redirects. A GET has a new id for each request instead, because
    the called service could not tell a redirect to the same path from a repeat.
    """
    return random_call_id() if may_write(method) else None


def random_call_id() -> str:
    return secrets.token_hex(8)


def call_headers(call_id: str | None) -> dict[str, str]:
    """Like `outgoing_headers`, for one call of a hooked client."""
    own = outgoing_headers()
    return {**own, CALL: call_id or random_call_id()} if own else own


def onward_call_id(call_id: str) -> str:
    """The id that the application sees in place of its caller's.

    A request that it passes on is then a call of its own, whose repeats still share an id.
    """
    return hashlib.sha256(call_id.encode()).hexdigest()[:16]


@contextmanager
def showing_onward_id(environ: MutableMapping[str, Any], scope: Scope) -> Iterator[None]:
    """For a WSGI environment or Django's `request.META`, with which outer middleware may retry."""
    if scope.call_id:
        environ["HTTP_X_ACCEDE_CALL"] = onward_call_id(scope.call_id)
    try:
        yield
    finally:
        if scope.call_id:
            environ["HTTP_X_ACCEDE_CALL"] = scope.call_id


def confirmation(scope: Scope) -> list[tuple[str, str]]:
    """Response headers that confirm the request's XID and call id."""
    echo = [(CALL, scope.call_id)] if scope.call_id else []
    return [(JOINED, scope.xid), *echo] if scope.xid else []


def lost_marks(scope: Scope) -> list[tuple[str, str]]:
    """Response headers for a request that `is_lost`, whose caller may ignore the status."""
    return [(ROLLBACK_ONLY, "1")] if scope.rollback_reason else []


def names_transaction(names: Container[str]) -> bool:
    return _XID in names or _SEATA_XID in names


def may_write(method: object) -> bool:
    return str(method).upper() not in SAFE_METHODS


def context_headers(strict: bool) -> dict[str, str]:
    """What keeps a called service from taking a call that has lost its XID for an ordinary one."""
    scope = current_scope()
    has_context = scope.xid or scope.is_ordinary or scope.is_suspended
    return dict([LOST]) if scope.is_lost or (strict and not has_context) else {}


def values_of(header: str) -> list[str]:
    """Splits a header that a gateway or a relaying service may have repeated."""
    return [value.strip(" \t") for value in header.split(",")]


def remove_headers(headers: MutableMapping[str, Any]) -> None:
    for name in HEADERS:
        headers.pop(name, None)


def write_headers(headers: MutableMapping[str, Any], strict: bool, call_id: str | None) -> bool:
    """Replaces the transaction headers if there is a current transaction, and says if it did."""
    own = call_headers(call_id)
    if own:
        remove_headers(headers)
    elif strict:
        headers.pop(_CONTEXT, None)
    headers.update(own or context_headers(strict))
    return bool(own)


def read_headers(
    header: Callable[[str], str | None],
    method: str,
    strict: bool,
    local_by_default: bool,
    path: str = "",
) -> Scope:
    """Returns a request's scope. `header` gives a header's values, joined by commas.

    Raises InvalidXidError for a request that must be refused: outside its transaction, its writes
    would survive a rollback.
    """

    def values(name: str) -> list[str]:
        joined = header(name)
        return [] if joined is None else values_of(joined)

    note_serving()
    xids = {_read_xid(name, value) for name in (_XID, _SEATA_XID) for value in values(name)}
    if len(xids) > 1:
        first, second, *_ = sorted(xids)
        raise InvalidXidError(
            f"the request names two transactions, {first} and {second}: "
            "a proxy or client added a header that was already set"
        )
    if xids:
        deadline = min(map(_read_deadline, values(_DEADLINE)), default=None)
        request, call_id = f"{method} {path}", _read_call_id(values(CALL))
        return Scope(
            xids.pop(),
            deadline,
            origin=Origin(),
            request=request,
            call_id=call_id,
            proofs=values(PROOF),
        )
    if strict and CALLBACK_ID.fullmatch(header("webhook-id") or "") and _is_for_action(path):
        # Nothing is verified yet, so this is not `local`. An action's handlers enter that.
        return Scope()
    is_lost = "none" in values(_CONTEXT)
    if strict and method not in SAFE_METHODS:
        raise MissingXidError(is_lost)
    scope = scope_without_xid(method, is_lost, local_by_default)
    scope.origin = Origin()
    return scope


def scope_without_xid(method: str, is_lost: bool, local_by_default: bool) -> Scope:
    """`is_lost` means that the request belongs to a transaction which it cannot join."""
    is_local = local_by_default and not is_lost
    scope = Scope(
        is_local=is_local,
        is_implied=is_local,
        is_lost=is_lost,
        is_safe_request=not may_write(method),
    )
    if is_lost and may_write(method):
        # Any thread may be this request's.
        scope.at_end = note_lost_request(scope)
    return scope


def read_environ(environ: Mapping[str, Any], strict: bool, local_by_default: bool) -> Scope:
    """Like `read_headers`, for a WSGI environment or Django's `request.META`."""
    return read_headers(
        lambda name: environ.get(_environ_key(name)),
        environ["REQUEST_METHOD"],
        strict,
        local_by_default,
        environ.get("SCRIPT_NAME", "") + environ.get("PATH_INFO", ""),
    )


def is_ordinary(environ: Mapping[str, Any]) -> bool:
    """Whether a request has no XID, and its caller has lost none."""
    has_xid = _environ_key(_XID) in environ or _environ_key(_SEATA_XID) in environ
    return not has_xid and "none" not in values_of(environ.get(_environ_key(_CONTEXT), ""))


def _environ_key(header: str) -> str:
    return "HTTP_" + header.upper().replace("-", "_")


def _is_for_action(path: str) -> bool:
    """Also by the name, because a gateway may have changed the beginning of the path."""
    base, _, name = path.rpartition("/")
    return name in action_names or (bool(base) and base in action_bases)


def _read_xid(name: str, value: str) -> str:
    try:
        return parse_xid(value)
    except InvalidXidError as error:
        raise InvalidXidError(
            f"header {name}: {error}; send the XID of the caller's transaction, or omit the header"
        ) from None


def _read_call_id(values: list[str]) -> str | None:
    if len(set(values)) > 1 or not all(re.fullmatch("[!-~]{1,64}", value) for value in values):
        raise InvalidXidError(
            f"header {CALL}: {','.join(values)[:80]!a} is not one id of 1 to 64 visible ASCII "
            "characters"
        )
    return values[0] if values else None


def _read_deadline(value: str) -> float:
    if not re.fullmatch("[0-9]{1,20}", value) or int(value) > _MAX_DEADLINE_MS:
        raise InvalidXidError(
            f"header {_DEADLINE}: {value[:40]!a} is not a number of milliseconds "
            f"between 0 and {_MAX_DEADLINE_MS}"
        )
    return time.monotonic() + int(value) / 1000
