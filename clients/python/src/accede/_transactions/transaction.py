"""`transaction`: the decorator and context manager."""

import asyncio
import functools
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from datetime import timedelta
from typing import Any

from .._context.enclosing import LocalWork, older_local_work
from .._context.scope import Hooks, Scope, carry, current_scope, entered
from .._context.waiting import in_thread, seconds
from .._context.work import (
    InnerTransaction,
    ask,
    ask_async,
    check_conflict,
    could_block_undo,
    forbid_enclosing_retries,
    obstacle,
)
from .._coordinator.client import Coordinator, Outcome, Verdict, rolled_back
from .._coordinator.joined_scope import JoinedScope
from .._coordinator.late_work import learn_decision, learn_decision_async
from .._errors import UsageError, describe
from .blocks import decorate
from .commit_hooks import OwnHooks
from .error_responses import error_status_of
from .held_lock import begin, enclosing_coordinator
from .keys import ARGUMENTS, Key, KeyOptions, keyed
from .rerun import rerunning
from .returned_work import refuse_returned_work
from .routes import mark_transactional, refuse_decorating_a_route

_OLDER_WRITE = (
    "a local transaction that began before it has written and is still open, so it could fail "
    "after this commit; begin accede.transaction first (under ATOMIC_REQUESTS, use "
    "non_atomic_requests), give it a key, or claim a job inside accede.local"
)


def transaction(
    name: str,
    *,
    timeout: float | timedelta = 60,
    coordinator: Coordinator | None = None,
    undo_wait: float | timedelta = 5,
    retries: int = 0,
    key: Key | Callable[..., Key | None] | None = None,
    request: Any = ARGUMENTS,
    database: Any = None,
) -> Transaction:
    """A global transaction, for `with`, `async with`, or as a decorator of either kind of function.

    It commits if the code succeeds and leaves no work pending. Any exception, including a
    cancellation, rolls it back and is re-raised. Inside another transaction it joins that one, and
    an exception makes that one roll back.

    `name` identifies the operation in lists and logs. The coordinator rolls back a transaction that
    is undecided after `timeout` seconds. After a rollback, this waits up to `undo_wait` seconds
    until the writes are undone.

    After a conflict in this or a called service, a decorated function runs again in a new
    transaction, up to `retries` times. It does not if it has joined another transaction, while a
    local transaction is still open, or unless the undo ends within `undo_wait`.

    With an idempotency `key`, a repeated call of a decorated function returns the first result,
    which is JSON, or what Pydantic can convert by the return annotation. `request` tells two
    requests apart, and defaults to the arguments. Both may be functions of the arguments.
    `database` keeps the results for a week: a hooked engine or pool, a Django alias, or a function
    that returns one. It defaults to the one that is hooked. With False, only the coordinator keeps
    them, for minutes.

    Raises BeginError, RolledBackError or OutcomeUnknownError, and with a key InProgressError or
    KeyReusedError.
    """
    if not isinstance(name, str):
        raise TypeError('a transaction needs a name, as in @accede.transaction("place-order")')
    if not isinstance(retries, int) or retries < 0:
        raise ValueError(f"the transaction's retries must be an integer from 0, not {retries!r}")
    timeout = seconds("the transaction's timeout", timeout, 0.001)
    undo_wait = seconds("the transaction's undo_wait", undo_wait, 0)
    options = None if key is None else KeyOptions(name, key, request, database)
    return Transaction(name, timeout, coordinator, undo_wait, retries, options)


class Transaction:
    """Created by `transaction`. Entering it gives the XID."""

    def __init__(
        self,
        name: str,
        timeout: float,
        coordinator: Coordinator | None,
        undo_wait: float = 5,
        retries: int = 0,
        key: KeyOptions | None = None,
    ) -> None:
        self._name, self._timeout, self._given_coordinator = name, timeout, coordinator
        self._undo_wait, self._retries, self._key = undo_wait, retries, key
        self._unused = threading.Lock()
        self._scope = Scope()
        self._hooks: OwnHooks | None = None
        """None if this has joined another transaction."""
        self._verdict: Verdict | None = None
        self._inner = InnerTransaction(name)
        self._exits = ExitStack()
        self._undecided: set[Hooks] = set()
        self._older_work: list[LocalWork] = []
        self._earlier_status: object = None
        """An error status that the request's handler had set before this began."""

    def __call__[Function: Callable[..., Any]](self, function: Function) -> Function:
        refuse_decorating_a_route(function)
        wrapper = keyed(function, self._key, self._around) if self._key else self._around(function)
        return mark_transactional(wrapper)

    def _around[Function: Callable[..., Any]](self, function: Function) -> Function:
        settings = self._name, self._timeout, self._given_coordinator, self._undo_wait
        new = functools.partial(Transaction, *settings)
        if self._retries:
            return rerunning(function, new, self._retries)
        return decorate(function, new, "accede.transaction")

    def _check_result(self, function: Callable[..., Any], result: object) -> None:
        refuse_returned_work(self._name, result)
        # If this has joined another transaction, the middleware or the outer function decides.
        if self._hooks:
            self._scope.error_response = error_status_of(function, result)

    def __enter__(self) -> str:
        learn_decision()
        return self._join() or self._enter(self._begin(), synchronously=True)

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if not (hooks := self._leave(error)):
            return
        try:
            try:
                if not _is_interruption(error):
                    ask(self._scope)
                if error is None:
                    self._older_work = older_local_work(self._scope)
                    for older in self._older_work:
                        older.look()
            except BaseException as interruption:
                self._ending(hooks, interruption)()
                raise
            self._ending(hooks, error)()
        finally:
            self._undecided.discard(hooks)
            hooks.run()

    async def __aenter__(self) -> str:
        await learn_decision_async()
        if joined := self._join():
            return joined
        begun = in_thread(carry(self._begin))
        try:
            return self._enter(await asyncio.wrap_future(begun), synchronously=False)
        except asyncio.CancelledError:
            in_thread(carry(lambda: self._coordinator.roll_back(begun.result(), "CancelledError")))
            raise

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if not (hooks := self._leave(error)):
            return
        try:
            try:
                if not _is_interruption(error):
                    await ask_async(self._scope)
                if error is None:
                    self._older_work = older_local_work(self._scope)
                    for older in self._older_work:
                        await older.look_async()
            except BaseException as interruption:
                in_thread(self._ending(hooks, interruption))
                raise
            ended = in_thread(self._ending(hooks, error))
            # A coroutine that is being closed must not wait.
            if not isinstance(error, GeneratorExit):
                with suppress(Exception):
                    await asyncio.wrap_future(ended)
                await hooks.run_async()
                ended.result()
        finally:
            self._undecided.discard(hooks)
            hooks.hand_over()

    @property
    def _coordinator(self) -> Coordinator:
        return self._given_coordinator or enclosing_coordinator()

    def _join(self) -> str | None:
        if self._retries:
            raise UsageError(
                f"transaction {self._name!r} has retries, but a `with` block cannot be repeated; "
                "move the block into a function, and decorate that"
            )
        if self._key:
            raise UsageError(
                f"transaction {self._name!r} has a key, but a `with` block cannot be skipped for a "
                "duplicate; move the block into a function, and decorate that"
            )
        if not self._unused.acquire(blocking=False):
            raise RuntimeError(
                f"transaction {self._name!r} was entered twice; call accede.transaction in each "
                "`with` statement"
            )
        self._scope = current_scope()
        if isinstance(self._scope, JoinedScope):
            self._scope.check_late_join(self._name)
        # First, so that a scope that is ending either sees this or is not joined.
        self._inner.join(self._scope)
        if not (xid := self._scope.live_xid):
            self._inner.end(committed=True)
        return xid

    def _begin(self) -> str:
        return begin(self._coordinator, self._name, self._timeout)

    def _enter(self, xid: str, synchronously: bool) -> str:
        deadline = time.monotonic() + self._timeout
        self._hooks = OwnHooks(xid, deadline, self._coordinator)
        if self._scope.undecided is not None:
            self._undecided = self._scope.undecided
            self._undecided.add(self._hooks)
        if origin := self._scope.origin:
            self._earlier_status = origin.error_status()
        self._scope = Scope(
            xid, deadline, origin=origin, ends_synchronously=synchronously, hooks=self._hooks
        )
        self._exits.enter_context(entered(self._scope))
        return xid

    def _leave(self, error: BaseException | None) -> OwnHooks | None:
        """Leaves the scope. Returns the hooks if the transaction began here, and must be ended."""
        self._exits.close()
        if self._hooks:
            # Before the check for pending work, so that no other thread can add any after it.
            self._scope.end()
            self._hooks.is_ending = True
        elif error is not None:
            self._scope.roll_back_only(f"transaction {self._name!r} failed: {describe(error)}")
        self._inner.end(committed=True)
        return self._hooks

    def _ending(self, hooks: OwnHooks, error: BaseException | None) -> Callable[[], None]:
        """Returns the blocking call that ends the transaction, and tells the hooks its outcome."""
        xid, coordinator = hooks.xid, hooks.coordinator
        if error is None:
            check_conflict(self._scope)
        # The coordinator learns of a branch at its local commit, so it would not miss an open one.
        reason = (obstacle(self._scope) or self._objection()) if error is None else describe(error)
        waits = not _is_interruption(error) and not could_block_undo(self._scope)
        undo_wait = self._undo_wait if waits else 0
        if reason is None and self._scope.remote_work:
            forbid_enclosing_retries(self._scope.remote_work)
        # A transaction with a key has a result, which its repeat only returns.
        elif reason is None and self._scope.may_have_written and self._scope.result is None:
            forbid_enclosing_retries(f"the writes of transaction {self._name!r}")

        def decide() -> None:
            if reason is None:
                verdict = coordinator._commit(xid, undo_wait, self._scope.result)
                self._note(hooks, verdict)
                if verdict.outcome is Outcome.ROLLED_BACK:
                    raise rolled_back(xid, verdict.code, verdict.detail, verdict.is_retryable)
                return
            if confirmed := coordinator._roll_back(xid, reason, undo_wait):
                self._note(hooks, confirmed)
            if error is None:
                is_retryable = confirmed is not None and (
                    confirmed.is_retryable or self._scope.is_retryable
                )
                raise rolled_back(xid, "REQUESTED", reason, is_retryable)

        def end() -> None:
            try:
                decide()
            finally:
                self._scope.leave_pools()

        return end

    def _objection(self) -> str | None:
        """Says why a commit could keep only half of the work, although none of it is pending."""
        scope = self._scope
        current = scope.origin and scope.origin.error_status()
        status = scope.error_response or (current != self._earlier_status and current)
        if status and scope.may_have_written:
            return (
                f"it wrote, and then responded with the error status {status}; raise an exception "
                "to roll back, or build that response after the transaction to keep its writes"
            )
        return _OLDER_WRITE if any(it.has_open_write() for it in self._older_work) else None

    def _note(self, hooks: OwnHooks, verdict: Verdict) -> None:
        # In this order, because another thread may be looking for hooks that are due.
        hooks.is_hidden = verdict.is_hidden
        self._verdict, hooks.outcome = verdict, verdict.outcome
        if verdict.is_final or verdict.is_undone:
            self._scope.settle(verdict.refusal)


def _is_interruption(error: BaseException | None) -> bool:
    """Whether the code was canceled or is exiting, so that nothing should delay it."""
    return error is not None and not isinstance(error, Exception)
