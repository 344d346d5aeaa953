"""Blocks that change the scope without beginning a transaction: `local`, `job` and `use_xid`."""

import functools
import inspect
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any, cast, overload
from weakref import WeakSet

from .._context.deferred import is_generator_function, refuse_deferred
from .._context.scope import OUTSIDE, Scope, current_scope, entered
from .._context.work import check_conflict, refuse_abandoned_work
from .._context.xid import parse_xid
from .._coordinator.client import default_coordinator, rolled_back
from .._coordinator.joined_scope import JoinedScope

local_functions: WeakSet[Callable[..., Any]] = WeakSet()
"""What `local` has returned as a decorator."""


@overload
def local() -> Local: ...
@overload
def local[Function: Callable[..., Any]](function: Function) -> Function: ...
def local[Function: Callable[..., Any]](function: Function | None = None) -> Local | Function:
    """Marks writes that belong to no global transaction, for `with` or as a decorator.

    They wait for rows that an undecided transaction has changed. An enclosing global transaction
    is suspended meanwhile, so they survive its rollback. To join it instead, use `job`.
    """
    return Local() if function is None else Local()(function)


@overload
def job() -> Job: ...
@overload
def job[Function: Callable[..., Any]](function: Function) -> Function: ...
def job[Function: Callable[..., Any]](function: Function | None = None) -> Job | Function:
    """Marks a scheduled job, a queue worker or a script, for `with` or as a decorator.

    Code that has no context runs as in `local`. Any other keeps its context, so a job that is
    called inside a transaction joins that.
    """
    return Job() if function is None else Job()(function)


class _Mark:
    def _scope(self, outer: Scope) -> Scope | None:
        """Returns None to stay in the outer scope."""
        raise NotImplementedError

    def __enter__(self) -> None:
        scope = self._scope(current_scope())
        self._block = entered(scope) if scope else nullcontext()
        self._block.__enter__()

    def __exit__(self, *error: object) -> None:
        self._block.__exit__(None, None, None)

    async def __aenter__(self) -> None:
        self.__enter__()

    async def __aexit__(self, *error: object) -> None:
        self.__exit__()


class Local(_Mark):
    """Created by `local`."""

    def __init__(self, step_of: str | None = None) -> None:
        """A saga's step arrives outside the transaction that waits for it, and names its XID."""
        self._step_of = Scope(step_of) if step_of else None

    def __call__[Function: Callable[..., Any]](self, function: Function) -> Function:
        local_functions.add(decorated := decorate(function, Local, "accede.local"))
        return decorated

    def _scope(self, outer: Scope) -> Scope:
        enclosing = outer.transaction or self._step_of
        return Scope(
            is_local=True, enclosing=enclosing, undecided=outer.undecided, origin=outer.origin
        )


class Job(_Mark):
    """Created by `job`."""

    def __call__[Function: Callable[..., Any]](self, function: Function) -> Function:
        return decorate(function, Job, "accede.job")

    def _scope(self, outer: Scope) -> Scope | None:
        has_no_context = outer is OUTSIDE or outer.is_lifespan
        return Scope(is_local=True, is_implied=True) if has_no_context else None


def as_job[Function: Callable[..., Any]](function: Function) -> Function:
    """Like `job`, for a framework's function, whose result is not ours to check."""

    async def run_async(*args: Any, **kwargs: Any) -> Any:
        with Job():
            return await function(*args, **kwargs)

    def run(*args: Any, **kwargs: Any) -> Any:
        with Job():
            return function(*args, **kwargs)

    wrapper = run_async if inspect.iscoroutinefunction(function) else run
    return cast(Function, functools.wraps(function)(wrapper))


def use_xid(xid: str | None) -> AbstractContextManager[None]:
    """Runs a `with` block in the transaction `xid` without committing it, or in none for None.

    A block that becomes rollback-only has no response to report that with. At its end it rolls the
    transaction back, and raises RolledBackError unless it raises something else. A task that
    outlives the block cannot write until the transaction has committed.
    """
    if xid is None:
        outer = current_scope()
        scope = Scope(
            is_suspended=True,
            enclosing=outer.transaction,
            undecided=outer.undecided,
            origin=outer.origin,
        )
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


def decorate[Function: Callable[..., Any]](
    function: Function, block: Callable[[], Any], name: str
) -> Function:
    """Runs each call of a function, synchronous or not, in a new `block()`."""
    if is_generator_function(function):
        raise TypeError(
            f"{name} cannot decorate a generator, which runs after the call has returned; use it "
            "in a `with` statement"
        )
    if inspect.isclass(function):
        raise TypeError(f"{name} covers only the constructor of {function!r}; decorate its methods")

    def check(around: object, result: Any) -> Any:
        # A transaction has further rules.
        if own := getattr(around, "_check_result", None):
            own(function, result)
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
