"""Blocks that change the scope without beginning a transaction: `local` and `use_xid`."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any, cast, overload

from .._context.checks import refuses
from .._context.deferred import is_generator_function, refuse_deferred
from .._context.scope import Function, Scope, current_scope, entered
from .._context.work import check_conflict, refuse_abandoned_work
from .._context.xid import parse_xid
from .._coordinator.client import default_coordinator, rolled_back
from .._coordinator.joined_scope import JoinedScope


@overload
def local() -> Local: ...
@overload
def local(function: Function) -> Function: ...
def local(function: Function | None = None) -> Local | Function:
    """Marks writes that belong to no global transaction, for `with` or as a decorator.

    They pass a proxy that requires a transaction, and wait for rows that an undecided one has
    changed. An enclosing global transaction is suspended meanwhile.
    """
    return Local() if function is None else Local()(function)


class Local:
    """Created by `local`."""

    def __init__(self, step_of: str | None = None) -> None:
        """A saga's step arrives outside the transaction that waits for it, and names its XID."""
        self._step_of = Scope(step_of) if step_of else None

    def __call__(self, function: Function) -> Function:
        return decorate(function, Local, "accede.local")

    def __enter__(self) -> None:
        outer = current_scope()
        enclosing = outer.transaction or self._step_of
        self._block = entered(Scope(is_local=True, enclosing=enclosing, undecided=outer.undecided))
        self._block.__enter__()

    def __exit__(self, *error: object) -> None:
        self._block.__exit__(None, None, None)

    async def __aenter__(self) -> None:
        self.__enter__()

    async def __aexit__(self, *error: object) -> None:
        self.__exit__()


def use_xid(xid: str | None) -> AbstractContextManager[None]:
    """Runs a `with` block in the transaction `xid` without committing it, or in none for None.

    A block that becomes rollback-only has no response to report that with. At its end it rolls the
    transaction back, and raises RolledBackError unless it raises something else. A task that
    outlives the block stays in the transaction until that is decided, unless the checks are on.
    """
    if xid is None:
        outer = current_scope()
        scope = Scope(is_suspended=True, enclosing=outer.transaction, undecided=outer.undecided)
        return entered(scope)
    return _joined(parse_xid(xid))


@contextmanager
def _joined(xid: str) -> Iterator[None]:
    outer, scope = current_scope(), JoinedScope(xid)
    is_inside = outer.xid == xid and not outer.is_over
    try:
        with nullcontext() if is_inside else entered(scope):
            yield
        check_conflict(scope)
    finally:
        refuse_abandoned_work(scope)
        scope.end()
        if scope.rollback_reason is not None:
            default_coordinator().roll_back(xid, scope.rollback_reason)
    if scope.rollback_reason is not None:
        raise rolled_back(xid, "REQUESTED", scope.rollback_reason)


def decorate(function: Function, block: Callable[[], Any], name: str) -> Function:
    """Runs each call of a function, synchronous or not, in a new `block()`."""
    if is_generator_function(function):
        raise TypeError(
            f"{name} cannot decorate a generator, which runs after the call has returned; use it "
            "in a `with` statement"
        )
    if inspect.isclass(function):
        problem = f"{name} covers only the constructor of {function!r}; decorate its methods"
        if refusal := refuses("decorated class", problem):
            raise TypeError(refusal)

    def check(around: object, result: Any) -> Any:
        # A transaction has further rules.
        if own := getattr(around, "_check_result", None):
            own(result)
        return refuse_deferred(result, function, name)

    async def run_async(*args: Any, **kwargs: Any) -> Any:
        async with (around := block()):
            return check(around, await function(*args, **kwargs))

    def run(*args: Any, **kwargs: Any) -> Any:
        with (around := block()):
            result = function(*args, **kwargs)
            if inspect.iscoroutine(result):
                result.close()
                raise TypeError(
                    f"the function returned a coroutine, which would run after {name} has ended; "
                    f"put @{name} directly above `async def`"
                )
            return check(around, result)

    wrapper = run_async if inspect.iscoroutinefunction(function) else run
    return cast(Function, functools.wraps(function)(wrapper))
