"""`transaction`: the decorator and context manager."""

from __future__ import annotations

import asyncio
import functools
import inspect
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import ExitStack, suppress
from datetime import timedelta
from typing import Any, TypeVar, cast

from ._context import Function, Scope, current_xid, entered
from ._coordinator import Coordinator, default_coordinator
from ._errors import RolledBackError

_Result = TypeVar("_Result")

_MAX_TIMEOUT_SECONDS = 24 * 60 * 60
_STILL_OPEN = (
    "a local transaction that wrote in it was still open at its end; commit the session, or leave "
    "atomic(), inside accede.transaction"
)


def transaction(
    name: str, *, timeout: float | timedelta = 60, coordinator: Coordinator | None = None
) -> Transaction:
    """A global transaction, for `with`, `async with`, or as a decorator of either kind of function.

    It commits if the code succeeds. Any exception, including a cancellation, rolls it back and is
    re-raised. Inside another transaction it joins that one and ends nothing.

    `name` identifies the operation in lists and logs. The coordinator rolls back a transaction that
    is undecided after `timeout` seconds.

    Raises CannotBeginError, RolledBackError or OutcomeUnknownError.
    """
    if not isinstance(name, str):
        raise TypeError('a transaction needs a name, as in @accede.transaction("place-order")')
    seconds = timeout.total_seconds() if isinstance(timeout, timedelta) else timeout
    if not 0.001 <= seconds <= _MAX_TIMEOUT_SECONDS:
        raise ValueError(
            f"the transaction's timeout must be between 0.001 and {_MAX_TIMEOUT_SECONDS} seconds, "
            f"not {seconds}"
        )
    return Transaction(name, seconds, coordinator)


class Transaction:
    """Created by `transaction`. Entering it gives the XID."""

    def __init__(self, name: str, timeout: float, coordinator: Coordinator | None) -> None:
        self._name, self._timeout, self._given_coordinator = name, timeout, coordinator
        self._unused = threading.Lock()
        self._scope = Scope()
        self._exits = ExitStack()

    def __call__(self, function: Function) -> Function:
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise TypeError(
                "accede.transaction cannot decorate a generator, which runs after the call has "
                "returned; use it in a `with` statement"
            )
        fresh = functools.partial(Transaction, self._name, self._timeout, self._given_coordinator)

        async def run_async(*args: Any, **kwargs: Any) -> Any:
            async with fresh():
                return await function(*args, **kwargs)

        def run(*args: Any, **kwargs: Any) -> Any:
            with fresh():
                result = function(*args, **kwargs)
                if inspect.iscoroutine(result):
                    result.close()
                    raise TypeError(
                        "the function returned a coroutine, which would run after the commit; "
                        "put @accede.transaction directly above `async def`"
                    )
                return result

        wrapper = run_async if inspect.iscoroutinefunction(function) else run
        return cast(Function, functools.wraps(function)(wrapper))

    def __enter__(self) -> str:
        return self._join() or self._enter(self._begin())

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if end := self._leave(error):
            end()

    async def __aenter__(self) -> str:
        if joined := self._join():
            return joined
        begun = _in_thread(self._begin)
        try:
            return self._enter(await asyncio.wrap_future(begun))
        except asyncio.CancelledError:
            _in_thread(lambda: self._coordinator.roll_back(begun.result(), "CancelledError"))
            raise

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if end := self._leave(error):
            ended = _in_thread(end)
            # A coroutine that is being closed must not wait.
            if not isinstance(error, GeneratorExit):
                await asyncio.wrap_future(ended)

    @property
    def _coordinator(self) -> Coordinator:
        return self._given_coordinator or default_coordinator()

    def _join(self) -> str | None:
        if not self._unused.acquire(blocking=False):
            raise RuntimeError(
                f"transaction {self._name!r} was entered twice; call accede.transaction in each "
                "`with` statement"
            )
        return current_xid()

    def _begin(self) -> str:
        return self._coordinator.begin(self._name, self._timeout)

    def _enter(self, xid: str) -> str:
        self._scope = Scope(xid, time.monotonic() + self._timeout)
        self._exits.enter_context(entered(self._scope))
        return xid

    def _leave(self, error: BaseException | None) -> Callable[[], None] | None:
        """Leaves the scope, and returns the blocking call that ends a transaction begun here."""
        self._exits.close()
        xid = self._scope.xid
        if xid is None:
            return None
        if error is not None:
            return functools.partial(self._coordinator.roll_back, xid, _describe(error))
        # The coordinator learns of a branch at its local commit. It would commit without this one.
        if any(is_open() for is_open in list(self._scope.writers.values())):
            return lambda: self._refuse_commit(xid)
        return lambda: self._coordinator.commit(xid)

    def _refuse_commit(self, xid: str) -> None:
        self._coordinator.roll_back(xid, _STILL_OPEN)
        raise RolledBackError(xid, "REQUESTED", _STILL_OPEN)


def _describe(error: BaseException) -> str:
    with suppress(Exception):
        if text := str(error):
            return text
    return type(error).__name__


def _in_thread(call: Callable[[], _Result]) -> Future[_Result]:
    """Runs a call to its end, even if the task that waits for it is canceled.

    The loop's executor would not do: its threads may all be waiting for rows that this call frees.
    """
    future: Future[_Result] = Future()
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result(call())
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=run, name="accede", daemon=False).start()
    return future
