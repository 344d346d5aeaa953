"""An action's run, confirm and cancel: what they get, and how they are run."""

import asyncio
import inspect
from collections.abc import Callable, Coroutine, Mapping
from contextlib import AbstractContextManager, ExitStack
from contextvars import copy_context
from dataclasses import dataclass, field
from typing import Any

from .._context.deferred import is_generator_function, refuse_deferred
from .._context.signatures import signature_of
from .._context.waiting import in_thread, running_loop
from .._databases.sql import Sql, adapter
from .._errors import UsageError
from .._transactions.blocks import Local
from .._transactions.hook import off_loop
from .fence import Fence

handler_contexts: set[Callable[[], AbstractContextManager[None]]] = set()
"""Frameworks add what keeps a synchronous handler out of its caller's local transaction."""

Awaiter = Callable[[Coroutine[Any, Any, Any]], Any]
"""Runs a coroutine for a synchronous caller."""


@dataclass(frozen=True)
class Call:
    """One call of an action. Each of its handlers gets this first."""

    xid: str
    branch: int
    result: Any
    """What `run` returned: always in `confirm`, and in `cancel` only if it is known."""
    results: Mapping[str, Any]
    """In a saga, the results of the earlier steps by their names."""
    _fence: Fence = field(repr=False, compare=False)

    @property
    def key(self) -> str:
        """The same in all three handlers. Give it to a provider as its idempotency key."""
        return f"{self.xid}-{self.branch}"

    def fence(self, connection: Any) -> bool:
        """Call this first in the handler's own local transaction. If it is false, just return.

        It is false for a duplicate, and for a cancel whose `run` never committed. It takes a
        Session or Connection of SQLAlchemy, a connection of psycopg 3, or an alias of Django.
        """
        sql = _sql_of(connection, is_async=False)
        sql.run(self._fence.statements(sql))
        return self._fence.is_due

    async def fence_async(self, connection: Any) -> bool:
        """Like `fence`, for the asynchronous forms of SQLAlchemy and psycopg, and for asyncpg."""
        if hasattr(connection, "registry") and callable(connection):
            connection = connection()
        if hasattr(connection, "run_sync"):
            return bool(await connection.run_sync(self.fence))
        sql = _sql_of(connection, is_async=True)
        await sql.run_async(self._fence.statements(sql))
        return self._fence.is_due


def _sql_of(connection: Any, is_async: bool) -> Sql:
    kind, library = type(connection).__name__, adapter(connection)
    if library and library.is_async(connection) != is_async:
        right = "call.fence(…)" if is_async else "await call.fence_async(…)"
        raise TypeError(f"for a {kind}, the fence is `{right}`")
    if not (sql := library and library.connection(connection)):
        raise TypeError(f"the fence needs a session, a connection or a Django alias, not a {kind}")
    return sql


class Handler:
    """A function of the call and the input, or of the call alone. It runs under `local`."""

    def __init__(self, function: Callable[..., Any], is_run: bool = False) -> None:
        if is_generator_function(function):
            raise TypeError(f"the handler {function!r} is a generator, so a call would not run it")
        self._function, self._is_run = function, is_run
        self.is_async = inspect.iscoroutinefunction(function)
        self.takes_input = _accepts(function, 2)
        if not (self.takes_input or _accepts(function, 1)):
            raise TypeError(
                f"the handler {function!r} must take (call, input) or (call); pass several values "
                "in one dict"
            )

    def run(self, call: Call, input_: object, awaiter: Awaiter | None = None) -> Any:
        if self.is_async:
            return (awaiter or on_new_loop)(self.run_async(call, input_))
        with self._local(call), ExitStack() as contexts:
            for context in list(handler_contexts):
                contexts.enter_context(context())
            result = self._start(call, input_)
            if inspect.iscoroutine(result):
                result.close()
                raise UsageError(
                    f"the handler {self._function!r} returned a coroutine, which would never run; "
                    "define it, and the wrappers of its decorators, with `async def`"
                )
            call._fence.check_committed()
            return refuse_deferred(result, self._function, "its action")

    async def run_async(self, call: Call, input_: object) -> Any:
        if not self.is_async:
            return await off_loop(lambda: self.run(call, input_))
        with self._local(call):
            result = await self._start(call, input_)
            call._fence.check_committed()
            return refuse_deferred(result, self._function, "its action")

    def _local(self, call: Call) -> Local:
        return Local(step_of=call.xid if self._is_run else None)

    def _start(self, call: Call, input_: object) -> Any:
        return self._function(call, input_) if self.takes_input else self._function(call)


def on_new_loop(work: Coroutine[Any, Any, Any]) -> Any:
    if running_loop() is None:
        return asyncio.run(work)
    context = copy_context()
    return in_thread(lambda: context.run(asyncio.run, work)).result()


def _accepts(function: Callable[..., Any], count: int) -> bool:
    try:
        signature_of(function).bind(*range(count))
    except TypeError:
        return False
    return True
