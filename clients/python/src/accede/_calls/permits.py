"""Decides whether a request under an XID may run.

It must prove that it belongs to the transaction. With `x-accede-call`, it also needs the
coordinator's permit, so that it runs at most once. A GET needs that only once it has written.
"""

import asyncio
import functools
import os
import secrets
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass
from queue import Full, Queue

from .._context.scope import Scope, inherited_scope, log
from .._context.unmarked import note_xid
from .._context.waiting import in_thread
from .._context.work import obstacle
from .._coordinator.client import about, default_coordinator
from .._coordinator.member import CallError
from .._coordinator.proofs import is_proved
from .._errors import BeginError
from .headers import PROOF, ROLLBACK_ONLY, SAFE_METHODS, WRITTEN, confirmation, onward_call_id

# The coordinator may wait for 3 s until an earlier attempt is released.
_SECONDS_PER_START = 5.0
_MAX_QUEUED_RELEASES = 1000
_RELEASING_THREADS = 2


@dataclass(frozen=True)
class Refusal:
    """The response to a request whose handler must not run."""

    status: int
    text: str
    headers: tuple[tuple[str, str], ...] = ()


def is_served_further_out(scope: Scope) -> bool:
    """Whether another layer of the middleware serves this call, and so must see all its work."""
    outer = inherited_scope()
    # A finished scope has leaked from the connection's previous request.
    if outer.call_id is None or outer.xid != scope.xid or outer.is_finished:
        return False
    # gRPC shows each of its interceptors the caller's own id.
    return scope.call_id in (outer.call_id, onward_call_id(outer.call_id))


def ask_permit(scope: Scope, target: str | None = None) -> Refusal | None:
    """Returns the refusal if the handler must not run. `target` defaults to `scope.request`."""
    # First, because a repeated call rolls the transaction back.
    if _lacks_proof(scope) and (refusal := _check_proof(scope)):
        return refusal
    if scope.xid:
        note_xid()
    if scope.call_id is None:
        return None
    permit = _Permit(scope, target or scope.request)
    if not _needs_permit(scope):
        scope.late_permit, scope.at_end = permit.ask_in_background, permit.release_if_repeatable
        return None
    if (reason := permit.ask()) is None:
        scope.at_end = permit.release_if_repeatable
        return None
    log.warning("%s did not run in transaction %s: %s", scope.request, scope.xid, reason)
    # An earlier attempt may have written.
    marks = (*confirmation(scope), (WRITTEN, "1"), (ROLLBACK_ONLY, "1"))
    return Refusal(424, f"this request did not run, so roll back {scope.xid}: {reason}", marks)


async def ask_permit_async(scope: Scope, target: str | None = None) -> Refusal | None:
    if not (_needs_permit(scope) or _lacks_proof(scope)):
        return ask_permit(scope, target)
    return await asyncio.wrap_future(in_thread(lambda: ask_permit(scope, target)))


def _lacks_proof(scope: Scope) -> bool:
    return scope.xid is not None and not is_proved(scope.xid, scope.proofs)


def _check_proof(scope: Scope) -> Refusal | None:
    """Only the coordinator knows whether a transaction needs a proof."""
    request = {**about(str(scope.xid)), "proof": ",".join(scope.proofs)}
    try:
        if default_coordinator()._check_proof(request):
            return None
        refusal = Refusal(
            400,
            f"the request names transaction {scope.xid} without a valid {PROOF}, so nothing was "
            "done; send it through Accede's client or with outgoing_headers(), upgrade every "
            "service that passes it on, let gateways pass that header, and give all services the "
            "same coordinator",
        )
        log.warning("refused %a: %s", scope.request, refusal.text)
    except (BeginError, CallError) as error:
        # The error names the coordinator's address, which is not for outsiders.
        refusal = Refusal(
            424,
            "nothing was done, because the coordinator did not say whether the request may join "
            f"transaction {scope.xid}",
        )
        log.warning("refused %a: %s: %s", scope.request, refusal.text, error)
    return refusal


def _needs_permit(scope: Scope) -> bool:
    return scope.call_id is not None and scope.request.partition(" ")[0] not in SAFE_METHODS


class _Permit:
    """One attempt's right to run a call."""

    def __init__(self, scope: Scope, target: str) -> None:
        self._request = {
            **about(str(scope.xid)),
            "call": scope.call_id,
            "target": target,
            "attempt": str(secrets.randbits(64)),
        }
        self._is_granted = False
        self._answer: Future[str | None] | None = None
        self._starting = threading.Lock()

    def ask(self) -> str | None:
        """Returns why the call must not take effect."""
        try:
            call = default_coordinator()._call
            response = call("Calls/Start", self._request, attempt_seconds=_SECONDS_PER_START)
        except (BeginError, CallError) as error:
            return f"the coordinator did not say whether this call has run before: {error}"
        self._is_granted = response["granted"]
        return None if self._is_granted else response.get("reason") or "the coordinator refused it"

    def ask_in_background(self) -> Future[str | None]:
        with self._starting:
            self._answer = self._answer or in_thread(self.ask)
            return self._answer

    def release_if_repeatable(self, scope: Scope) -> None:
        # First, because looking at pending work notices its commits.
        if obstacle(scope) or (scope.may_have_written and not scope.is_safe_to_repeat):
            return
        if self._answer:
            self._answer.add_done_callback(lambda _: self._release())
        else:
            self._release()

    def _release(self) -> None:
        if self._is_granted:
            release = functools.partial(default_coordinator()._call, "Calls/Release", self._request)
            # A thread may fail to start, as in a subinterpreter.
            with suppress(Full, RuntimeError):
                _releases(os.getpid()).put_nowait(release)


@functools.cache
def _releases(process: int) -> Queue[Callable[[], object]]:
    """One queue for each process, because a fork has none of the threads."""

    def send() -> None:
        while True:
            # Without its release, a call merely cannot be repeated.
            with suppress(Exception):
                queue.get()()

    queue: Queue[Callable[[], object]] = Queue(_MAX_QUEUED_RELEASES)
    for _ in range(_RELEASING_THREADS):
        threading.Thread(target=send, name="accede-releases", daemon=True).start()
    return queue
