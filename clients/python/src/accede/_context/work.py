"""Pending work: what must have ended before a scope can report success."""

import time

from .._errors import UsageError
from .scope import Scope, attempts, tick


class Work:
    """A local transaction, a session's changes or a call, from its beginning to its end.

    Only `ask` and `ask_async` do I/O. The other methods answer from what is known.
    """

    counts_only_at_end = False
    """It may enclose or feed a streaming response, so it is pending only once the code is done."""

    def __init__(self) -> None:
        self.began = tick()
        self.has_ended = False
        self.has_committed = False
        self.is_running = False
        """It waits for a response, so it goes on without the application's help."""
        self.last_used = 0.0
        self._scopes: set[Scope] = set()

    def join(self, scope: Scope) -> None:
        if scope.xid:
            self.last_used = time.monotonic()
            self._scopes.add(scope)
            scope.work[self] = None

    def end(self, committed: bool) -> None:
        self.has_committed, self.has_ended = committed, True
        while self._scopes:
            self._scopes.pop().work.pop(self, None)

    def note_failure(self) -> None:
        for attempt in attempts.get():
            attempt.failed.add(self)

    def forbid_retry(self, scope: Scope, what: str) -> None:
        """Keeps `retry` from repeating this remote work, which could charge a card twice.

        Raises UsageError in a task that is left over from an attempt that is being repeated.
        """
        if scope.xid is None:
            return
        scope.remote_work = what
        for attempt in attempts.get():
            if attempt.xid == scope.xid:
                reason = attempt.forbid(what)
                if attempt.is_repeated:
                    scope.roll_back_only(reason)
                    self.end(committed=True)
                    raise UsageError(reason)

    def problem(self, scope: Scope) -> str | None:
        """Says why the scope must not succeed now, and what to do about it."""
        raise NotImplementedError

    def may_hold_locks(self) -> bool:
        return False

    def must_ask(self, scope: Scope) -> bool:
        """Whether `problem` assumes the worst until the database has been asked."""
        return False

    def ask(self, scope: Scope) -> None:
        raise NotImplementedError

    async def ask_async(self, scope: Scope) -> None:
        raise NotImplementedError


class InnerTransaction(Work):
    """A `transaction` that has joined another. Between its statements, nothing else is pending."""

    counts_only_at_end = True

    def __init__(self, name: str) -> None:
        super().__init__()
        self._name = name

    def problem(self, scope: Scope) -> str | None:
        return (
            f"the inner transaction {self._name!r} was still running at the end; await it, or "
            "start it in accede.local to make it independent"
        )


class Attempt:
    """One run of the function that `retry` or `transaction(retries=…)` repeats."""

    def __init__(self, xid: str | None) -> None:
        self.xid, self.began = xid, tick()
        self.has_failed = False
        self.is_repeated = False
        self.has_written = False
        """It has committed a local transaction with writes to the global one."""
        self.unrepeatable: str | None = None
        """What it has done that the rollback of a local transaction does not take back."""
        self.lenient_call: str | None = None
        self.failed: set[Work] = set()
        self.had_written: dict[Work, bool] = {}
        """For older local transactions, whether they had written when this first used them."""

    def forbid(self, what: str) -> str:
        self.unrepeatable = (
            f"accede.retry cannot repeat {what}, which would take effect twice; "
            "move that outside retry"
        )
        return self.unrepeatable

    def can_repeat(self) -> bool:
        """Whether all that has failed is over, and took no earlier writes with it."""
        return all(
            work.has_ended and (work.began > self.began or not self.had_written.get(work, True))
            for work in list(self.failed)
        )


def forbid_enclosing_retries(what: str) -> None:
    """For work that is about to commit in a transaction of its own."""
    for attempt in attempts.get():
        attempt.forbid(what)


def ask(scope: Scope) -> None:
    for work in list(scope.work):
        if work.must_ask(scope):
            work.ask(scope)


async def ask_async(scope: Scope) -> None:
    for work in list(scope.work):
        if work.must_ask(scope):
            await work.ask_async(scope)


def pending(scope: Scope, at_end: bool = False) -> dict[Work, str]:
    works = [work for work in list(scope.work) if at_end or not work.counts_only_at_end]
    return {work: problem for work in works if (problem := work.problem(scope))}


def obstacle(scope: Scope, at_end: bool = True) -> str | None:
    """Says why the scope must not succeed. Call `ask` first."""
    # First, because looking at a call that has just failed sets the rollback reason.
    problems = pending(scope, at_end)
    return scope.rollback_reason or next(iter(problems.values()), None)


def check_conflict(scope: Scope) -> None:
    """For a scope that is ending with a success."""
    if scope.has_conflict and not scope.rollback_reason:
        scope.rollback_reason = (
            "a conflict rolled back a local transaction, and its error was caught without "
            "repeating it; let the error through, or use accede.retry"
        )
    if scope.has_unsent_write and not scope.rollback_reason:
        scope.rollback_reason = (
            "a write found its connection broken, and its error was caught without repeating it; "
            "let the error through, or repeat the write"
        )
    if scope.unreached and not scope.rollback_reason:
        scope.rollback_reason = (
            "a database could not be reached, and the error was caught without repeating the "
            "work; let the error through, or do optional work in accede.local"
        )


def refuse_abandoned_work(scope: Scope) -> None:
    """For `use_xid`, whose work may still be awaited after its end."""
    for work, problem in pending(scope, at_end=True).items():
        if work.counts_only_at_end:
            scope.roll_back_only(problem)


def could_block_undo(scope: Scope) -> bool:
    return any(work.may_hold_locks() for work in list(scope.work))
