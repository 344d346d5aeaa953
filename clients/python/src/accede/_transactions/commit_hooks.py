"""`after_commit` and `after_rollback`."""

import functools
import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator

from .._context.enclosing import open_local_work
from .._context.scope import Scope, attempts, current_scope
from .._context.waiting import in_thread, running_loop, running_task
from .._context.work import Attempt
from .._coordinator import poller
from .._coordinator.client import Coordinator, Outcome
from .._databases.after_commit import postpone
from .._databases.connection import LocalTransaction
from .._errors import TooManyHooksError
from .hook import Hook, clean_up_thread

_MAX_WAITING = 10_000


def after_commit(function: Callable[[], object]) -> None:
    """Runs a function, synchronous or not, once the current transaction has committed.

    Outside a transaction it runs at once. It runs under `local`, and its errors are logged. It is
    lost if the process ends first, so use `publish` for what must happen.

    Inside a local transaction that has written, it first waits for that to commit, and is dropped
    if that or the enclosing savepoint rolls back.
    """
    scope = current_scope()
    if not (local := _transaction_to_follow(scope)):
        register(scope, function, Outcome.COMMITTED, attempts.get())
        return
    hook = Hook(function, Outcome.COMMITTED, scope.xid, attempts.get())
    _check_room(scope)
    local.history.follow(functools.partial(_add_at_local_commit, scope, hook), hook.log_drop)


def after_rollback(function: Callable[[], object]) -> None:
    """Like `after_commit`, for a rollback. Outside a transaction the function never runs."""
    register(current_scope(), function, Outcome.ROLLED_BACK)


def register(
    scope: Scope, function: Callable[[], object], outcome: Outcome, during: Iterable[Attempt] = ()
) -> None:
    """The hook is dropped if one of the attempts `during` which it was asked for fails."""
    hook = Hook(function, outcome, scope.xid, during)
    _check_room(scope)
    _add(scope, hook)


def _transaction_to_follow(scope: Scope) -> LocalTransaction | None:
    """None in any doubt, because a lost hook is worse than one that runs for nothing."""
    task, works = running_task(), open_local_work(scope)
    own = [it for it in works if isinstance(it, LocalTransaction) and it.task == task]
    if len(own) != 1:
        return None
    [local] = own
    # Such code, as in an action or in another hook, does not share its caller's fate.
    has_stepped_out = scope.is_explicitly_local and local.began < scope.began
    if has_stepped_out or local.is_running or local.has_failed():
        return None
    local.look()
    return local if local.has_open_write() else None


def _check_room(scope: Scope) -> None:
    waiting = poller.poller.count + (scope.hooks.count if scope.hooks else 0)
    if scope.xid and waiting >= _MAX_WAITING:
        reason = (
            f"{_MAX_WAITING} hooks already wait for an outcome in this process; check that it can "
            "reach ACCEDE_COORDINATOR, or use publish"
        )
        scope.roll_back_only(reason)
        raise TooManyHooksError(reason)


def _add_at_local_commit(scope: Scope, hook: Hook) -> None:
    """A hook that is due may use the connection, so it must not run inside the driver's call."""

    def add_in_own_thread() -> None:
        _add(scope, hook)
        clean_up_thread()

    if scope.live_xid:
        _add(scope, hook)
    elif not postpone(functools.partial(_add, scope, hook)):
        # An asynchronous connection can be used only by a task, which starts later.
        if running_loop():
            _add(scope, hook)
        else:
            in_thread(add_in_own_thread)


def _add(scope: Scope, hook: Hook) -> None:
    if scope.xid is None:
        if hook.outcome is Outcome.COMMITTED:
            hook.run()
        return
    if hook.outcome is Outcome.COMMITTED:
        scope.note_write()
    if scope.hooks:
        scope.hooks.add(hook)
    else:
        poller.poller.add(scope.xid, scope.deadline, None, [hook])


class OwnHooks:
    """The hooks of a transaction that began here, which need no polling if its end is seen."""

    def __init__(self, xid: str, deadline: float, coordinator: Coordinator) -> None:
        self.xid, self._deadline, self.coordinator = xid, deadline, coordinator
        self.outcome: Outcome | None = None
        self.is_hidden = False
        """The rows of the commit are not visible yet, so the poller must run the hooks."""
        self.is_ending = False
        self._hooks: deque[Hook] = deque()
        self._is_over = False
        self._lock = threading.Lock()

    @property
    def count(self) -> int:
        return len(self._hooks)

    def add(self, hook: Hook) -> None:
        with self._lock:
            self._hooks.append(hook)
            is_late = self._is_over
        if is_late:
            self.run()

    def run(self) -> None:
        try:
            for hook in self._due():
                hook.run()
        finally:
            self.hand_over()

    async def run_async(self) -> None:
        for hook in self._due():
            await hook.run_async()

    def hand_over(self) -> None:
        """Leaves to the poller what could not run yet, as after an unknown outcome."""
        with self._lock:
            self._is_over, hooks = True, list(self._hooks)
            self._hooks.clear()
        if hooks:
            poller.poller.add(self.xid, self._deadline, self.coordinator, hooks)

    def _due(self) -> Iterator[Hook]:
        while self.outcome in (Outcome.COMMITTED, Outcome.ROLLED_BACK) and not self.is_hidden:
            with self._lock:
                if not self._hooks:
                    return
                hook = self._hooks.popleft()
            if hook.is_due(self.outcome):
                yield hook
