"""Makes `transaction.on_commit` wait for the global commit."""

import functools
from collections.abc import Callable
from typing import Any

from django.conf import settings
from django.db.backends.base.base import BaseDatabaseWrapper

from .._context.scope import attempts, current_scope
from .._context.unmarked import may_have_lost_xid
from .._coordinator.client import Outcome
from .._coordinator.process import opt_outs
from .._transactions.commit_hooks import register
from ._aliases import is_outside


@functools.cache
def defer_on_commit() -> None:
    # On the class, because `on_commit` can be the call that first opens a connection.
    wrapper_class: Any = BaseDatabaseWrapper
    on_local_commit = wrapper_class.on_commit

    @functools.wraps(on_local_commit)
    def on_commit(connection: BaseDatabaseWrapper, func: Any, robust: bool = False) -> None:
        # Without any XID, an existing test still finds its own function among the callbacks.
        defers = _defers() and may_have_lost_xid()
        if defers and callable(func) and not is_outside(connection.alias):
            func = _deferred(func)
        on_local_commit(connection, func, robust)

    wrapper_class.on_commit = on_commit
    _defers()


def _defers() -> bool:
    defers = bool(getattr(settings, "ACCEDE_DEFER_ON_COMMIT", True))
    if not defers:
        opt_outs.add("ACCEDE_DEFER_ON_COMMIT=False")
    return defers


def _deferred(function: Callable[[], object]) -> Callable[[], None]:
    registered_in, during = current_scope(), attempts.get()

    @functools.wraps(function)
    def at_local_commit() -> None:
        # With ATOMIC_REQUESTS, the local commit comes after the global transaction has ended.
        scope = registered_in if registered_in.xid else current_scope()
        if scope.xid:
            register(scope, function, Outcome.COMMITTED, during)
        else:
            function()

    return at_local_commit
