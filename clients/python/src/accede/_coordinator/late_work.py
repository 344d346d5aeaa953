"""Late work: a task or thread that still has the scope of a request or a block that is over.

It waits for the transaction's decision. After a commit it runs as in `local`, and otherwise it can
only read. A task that has outlived `use_xid` only asks for the decision; see `JoinedScope`.
"""

import asyncio
from collections.abc import Iterator
from concurrent.futures import Future, wait
from contextlib import contextmanager
from contextvars import ContextVar

from .._context.logs import warn_once
from .._context.scope import Scope, current_scope
from .._context.waiting import in_thread, running_loop
from .._context.worker_threads import uncounted_thread
from . import poller
from .client import coordinator_of
from .joined_scope import JoinedScope

_SECONDS_BEFORE_WARNING = 5

_may_wait = ContextVar("accede_may_wait", default=True)


def must_wait() -> bool:
    scope = current_scope()
    is_late = scope.is_over and scope.xid is not None and not isinstance(scope, JoinedScope)
    return is_late and not scope.is_settled and _may_wait.get()


def wait_for_decision() -> None:
    """On an event loop, this only starts to ask, because a wait would stop all other tasks."""
    scope = current_scope()
    if not must_wait():
        return
    decision = _watch(scope)
    if running_loop():
        return
    with uncounted_thread():
        if not wait([decision], _SECONDS_BEFORE_WARNING).done:
            _warn_of_long_wait(scope)
        scope.settle(decision.result())


async def wait_for_decision_async() -> None:
    scope = current_scope()
    if not must_wait():
        return
    loop = asyncio.get_running_loop()
    warning = loop.call_later(_SECONDS_BEFORE_WARNING, _warn_of_long_wait, scope)
    try:
        scope.settle(await asyncio.wrap_future(_watch(scope)))
    finally:
        warning.cancel()


def learn_decision() -> None:
    """Precedes a transaction, local or global: waits or asks, whichever the scope allows."""
    ask_for_decision()
    wait_for_decision()


async def learn_decision_async() -> None:
    await ask_for_decision_async()
    await wait_for_decision_async()


def ask_for_decision() -> None:
    if isinstance(scope := current_scope(), JoinedScope) and scope.must_ask:
        scope.ask_for_decision()


async def ask_for_decision_async() -> None:
    if isinstance(scope := current_scope(), JoinedScope) and scope.must_ask:
        await asyncio.wrap_future(in_thread(scope.ask_for_decision))


@contextmanager
def without_waiting() -> Iterator[None]:
    """For a pool's own statements, such as a ping, whose wait would occupy a connection."""
    outer = _may_wait.get()
    _may_wait.set(False)
    try:
        yield
    finally:
        _may_wait.set(outer)


def _watch(scope: Scope) -> Future[str | None]:
    decision = poller.poller.watch(str(scope.xid), scope.deadline, coordinator_of(scope))
    decision.add_done_callback(lambda _: scope.settle(decision.result()))
    return decision


def _warn_of_long_wait(scope: Scope) -> None:
    warn_once(
        "long wait",
        "a task that outlived its request or block waits for the decision of transaction "
        f"{scope.xid}, so that transaction must not wait for the task; run work that it awaits in "
        "accede.local",
    )
