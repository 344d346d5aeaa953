"""Begins and ends transactions, with retries and failover."""

import functools
import os
import secrets
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Any, cast

from .._context.scope import Scope, log
from .._context.unmarked import note_xid
from .._context.waiting import pauses
from .._context.xid import parse_xid
from .._errors import BeginError, OutcomeUnknownError, RolledBackError
from .credentials import Credentials, File
from .json import to_base64
from .member import CallError, Member
from .proofs import learn_key


class Outcome(StrEnum):
    """What the coordinator has decided. Each member equals its text."""

    ACTIVE = "active"
    COMMITTED = "committed"
    ROLLED_BACK = "rolled back"


@dataclass(frozen=True)
class Verdict:
    """The coordinator's response about a transaction."""

    outcome: Outcome
    is_hidden: bool
    """It has committed, but a held session's rows are not visible yet."""
    is_retryable: bool
    code: str
    detail: str
    is_final: bool
    """It is decided, and the rows show that or are stuck."""
    is_undone: bool = False
    """It has rolled back, and its rows were seen to be restored."""

    @property
    def refusal(self) -> str | None:
        """Why late work cannot write after this decision."""
        return None if self.outcome is Outcome.COMMITTED else "that transaction rolled back"


# Seconds for which each call is retried. A commit outlasts a restart or a change of leader, whereas
# a transaction whose rollback is lost still rolls back at its timeout.
_PATIENCE = {
    "Begin": 5.0,
    "Commit": 30.0,
    "Keys/Commit": 30.0,
    "RollBack": 5.0,
    "GetOutcome": 10.0,
    "Calls/CheckProof": 10.0,
    "Calls/Start": 10.0,
    "Calls/Release": 2.0,
}
_COMMITS = ("Commit", "Keys/Commit")
_MIN_ATTEMPT_SECONDS = 2.0
_FIRST_PAUSE_SECONDS = 0.02
_MAX_PAUSE_SECONDS = 1.0
_MAX_REASON_BYTES = 512
_ENDS_OF_UNDO = ("STATUS_ROLLED_BACK", "STATUS_STUCK")
_OUTCOMES: dict[object, Outcome] = {
    "DECISION_COMMIT": Outcome.COMMITTED,
    "DECISION_ROLL_BACK": Outcome.ROLLED_BACK,
}
_CAUSES = {
    "CODE_UNSPECIFIED": "the coordinator gave no reason",
    "REQUESTED": "the application requested it",
    "TIMED_OUT": "it timed out before a decision",
    "BRANCH_UNFINISHED": "a branch never reported its local commit",
    "LEASE_ENDED": "the process that began it died or was disconnected",
    "LOCAL_COMMIT_UNKNOWN": "a service could not determine whether its local commit succeeded",
    "STEP_FAILED": "a step of its saga failed",
    "BRANCH_FAILED": "a branch could be neither prepared nor committed",
    "LOCK_LOST": "a named lock under which it began was released or lost",
}


class Coordinator:
    """The coordinator's addresses and the credentials for it. Threads and tasks can share one.

    An omitted argument comes from ACCEDE_COORDINATOR or the matching ACCEDE_CLIENT_* variable.
    `addresses` is a list, or one text with commas. No connection is opened before the first call.
    """

    def __init__(
        self,
        addresses: str | Sequence[str] | None = None,
        *,
        token: str | None = None,
        token_file: File | None = None,
        ca: File | None = None,
        certificate: File | None = None,
        key: File | None = None,
    ) -> None:
        if not (token or token_file):
            token, token_file = _variable("CLIENT_TOKEN"), _variable("CLIENT_TOKEN_FILE")
        credentials = Credentials(
            token,
            token_file,
            ca or _variable("CLIENT_CA"),
            certificate or _variable("CLIENT_CERTIFICATE"),
            key or _variable("CLIENT_KEY"),
        )
        if addresses is None:
            addresses = _variable("COORDINATOR") or "http://127.0.0.1:7700"
        listed = addresses if isinstance(addresses, str) else ",".join(addresses)
        self._members = [Member(address.strip(), credentials) for address in listed.split(",")]
        self._preferred = 0

    def begin(self, name: str, timeout: float = 60) -> str:
        """Begins a transaction and returns its XID. Most code should use `transaction` instead."""
        return self._begin("Begin", name, timeout)

    def commit(self, xid: str, *, undo_wait: float = 0) -> None:
        """Returns once the decision is to commit. Raises RolledBackError or OutcomeUnknownError.

        If the decision is to roll back, it first waits up to `undo_wait` seconds for the undo.
        """
        verdict = self._commit(xid, undo_wait)
        if verdict.outcome is Outcome.ROLLED_BACK:
            raise rolled_back(xid, verdict.code, verdict.detail, verdict.is_retryable)

    def roll_back(self, xid: str, reason: str, *, undo_wait: float = 0) -> Outcome | None:
        """Requests a rollback, and waits up to `undo_wait` seconds until the writes are undone.

        Returns the outcome, or None if it is unknown. A failure is only logged, so that it hides
        no other error.
        """
        verdict = self._roll_back(xid, reason, undo_wait)
        return verdict.outcome if verdict else None

    def outcome(self, xid: str) -> Outcome:
        """Returns the transaction's state, or raises OutcomeUnknownError."""
        return _outcome(self._ask("GetOutcome", xid))

    def _begin(self, method: str, name: str, timeout: float, **fields: str) -> str:
        request = {"name": name, "timeout_ms": round(timeout * 1000), "require_proof": True}
        try:
            # A retry after a lost response leaves an empty transaction, which times out.
            response = self._call(method, {**request, **fields})
        except CallError as error:
            raise BeginError(f"cannot begin transaction {name!r}: {error}") from None
        note_xid()
        learn_key(response.get("proof_key", ""))
        return f"{int(response['xid']):016x}"

    def _check_proof(self, request: dict[str, str]) -> bool:
        """Also learns the key, which is all that an empty request asks for. Raises CallError."""
        response = self._call("Calls/CheckProof", request)
        learn_key(response["proof_key"])
        return bool(response["accepted"])

    def _commit(self, xid: str, undo_wait: float, result: bytes | None = None) -> Verdict:
        if result is None:
            response = self._ask("Commit", xid)
        else:
            response = self._ask("Keys/Commit", xid, result=to_base64(result))
        return self._settle(xid, response, undo_wait)

    def _roll_back(self, xid: str, reason: str, undo_wait: float) -> Verdict | None:
        try:
            response = self._ask("RollBack", xid, reason=_one_line(reason))
        except OutcomeUnknownError as error:
            log.warning("transaction %s will roll back at its timeout: %s", xid, error.reason)
            return None
        if _outcome(response) is Outcome.COMMITTED:
            log.error("cannot roll back transaction %s: another client has committed it", xid)
        return self._settle(xid, response, undo_wait)

    def _roll_back_promptly(self, xid: str, reason: str) -> None:
        """Tries each member once, for a response that waits. Raises CallError unless confirmed."""
        request = {**about(xid), "reason": _one_line(reason)}
        first = self._preferred
        for member in self._members[first:] + self._members[:first]:
            # The only try must not go to a connection that the member has closed meanwhile.
            member.close_idle()
            try:
                response = member.call("RollBack", request, _PATIENCE["RollBack"])
            except CallError as error:
                failure = error
                continue
            if _outcome(response) is not Outcome.ROLLED_BACK:
                raise CallError(f"the transaction is {_outcome(response)}", passing=False)
            return
        raise failure

    def _settle(self, xid: str, response: dict[str, Any], undo_wait: float) -> Verdict:
        verdict = verdict_of(response)
        if verdict.outcome is not Outcome.ROLLED_BACK:
            return verdict
        return replace(verdict, is_undone=self._wait_for_undo(xid, response, undo_wait))

    def _poll(self, xid: str, patience: float) -> Verdict:
        """Like `outcome`, for a caller that asks again later. Raises CallError."""
        return verdict_of(self._call("GetOutcome", about(xid), patience))

    def _wait_for_undo(self, xid: str, response: dict[str, Any], seconds: float) -> bool:
        if seconds <= 0:
            return response.get("status") == "STATUS_ROLLED_BACK"
        give_up, waits = time.monotonic() + seconds, pauses(0.002, 0.2)
        while response.get("status") not in _ENDS_OF_UNDO:
            pause = next(waits)
            left = give_up - time.monotonic() - pause
            if left <= 0:
                log.warning("transaction %s is rolled back, but not undone yet", xid)
                return False
            time.sleep(pause)
            try:
                response = self._call("GetOutcome", about(xid), left)
            except CallError as error:
                log.warning("transaction %s is rolled back, but may not be undone: %s", xid, error)
                return False
        if response["status"] == "STATUS_STUCK":
            log.warning("the undo of transaction %s is stuck; run `accede tx why %s`", xid, xid)
            return False
        return True

    def _ask(self, method: str, xid: str, **fields: str) -> dict[str, Any]:
        try:
            return self._call(method, {**about(xid), **fields})
        except CallError as error:
            raise OutcomeUnknownError(xid, str(error)) from None

    def _call_once(self, method: str, request: dict[str, Any], timeout: float) -> dict[str, Any]:
        """For a caller that soon calls again, and then gets the next member if this one failed."""
        at = self._preferred
        try:
            return self._members[at].call(method, request, timeout)
        except CallError as error:
            if error.passing:
                self._preferred = (at + 1) % len(self._members)
            raise

    def _call(
        self,
        method: str,
        request: dict[str, Any] | Callable[[], dict[str, Any]],
        patience: float | None = None,
        attempt_seconds: float | None = None,
    ) -> dict[str, Any]:
        """A function as `request` makes one for each attempt."""
        patience = patience or _PATIENCE.get(method, _PATIENCE["Begin"])
        give_up = time.monotonic() + patience
        # A member that hangs must leave time for the others.
        attempt_seconds = attempt_seconds or max(_MIN_ATTEMPT_SECONDS, patience / 3)
        at, pause, left = self._preferred, _FIRST_PAUSE_SECONDS, patience
        failure: CallError | None = None
        while True:
            try:
                body = request() if callable(request) else request
                response = self._members[at].call(method, body, min(left, attempt_seconds))
                if method in _COMMITS and _outcome(response) is Outcome.ACTIVE:
                    raise CallError("the coordinator has not decided yet", passing=True)
            except CallError as error:
                if not error.passing:
                    raise
                # An attempt that the end has cut short would hide why the earlier ones failed.
                if failure is None or time.monotonic() < give_up:
                    failure = error
                left = give_up - time.monotonic() - pause
                if left <= pause:
                    raise failure from None
            else:
                return response
            at = self._preferred = (at + 1) % len(self._members)
            time.sleep(pause)
            pause = min(2 * pause, _MAX_PAUSE_SECONDS)


@functools.cache
def default_coordinator() -> Coordinator:
    """Reads the environment at the first transaction, when a `.env` file has been loaded."""
    try:
        return Coordinator()
    except ValueError as error:
        raise BeginError(f"ACCEDE_COORDINATOR: {error}") from None


def coordinator_of(scope: Scope) -> Coordinator | None:
    """The coordinator of the scope's transaction, if that began here."""
    return cast(Coordinator, scope.hooks.coordinator) if scope.hooks else None


def outcome(xid: str) -> Outcome:
    """Asks ACCEDE_COORDINATOR for a transaction's state. Raises OutcomeUnknownError."""
    return default_coordinator().outcome(xid)


def rolled_back(xid: str, code: str, detail: str, retryable: bool = False) -> RolledBackError:
    text = _CAUSES.get(code, code) + (f" ({detail})" if detail else "")
    return RolledBackError(xid, code, text, detail, retryable)


def request_id() -> dict[str, object]:
    """An id that only retries share. A counter would be copied by a fork."""
    return {"client": str(1 + secrets.randbelow(2**64 - 1)), "sequence": "1"}


def about(xid: str) -> dict[str, str]:
    return {"xid": str(int(parse_xid(xid), 16))}


def _one_line(reason: str) -> str:
    line = " ".join("".join(c if c.isprintable() else " " for c in reason[:4096]).split())
    return line.encode()[:_MAX_REASON_BYTES].decode(errors="ignore")


def _outcome(response: dict[str, Any]) -> Outcome:
    return _OUTCOMES.get(response.get("decision"), Outcome.ACTIVE)


def verdict_of(response: dict[str, Any]) -> Verdict:
    reason = response.get("reason") or {}
    outcome, is_hidden = _outcome(response), bool(response.get("hidden"))
    is_final = outcome is Outcome.COMMITTED or response.get("status") in _ENDS_OF_UNDO
    return Verdict(
        outcome,
        is_hidden=is_hidden,
        is_final=is_final and not is_hidden,
        is_retryable=bool(response.get("retryable")),
        code=reason.get("code", "CODE_UNSPECIFIED"),
        detail=reason.get("detail", ""),
    )


def _variable(name: str) -> str | None:
    return os.environ.get(f"ACCEDE_{name}") or None
