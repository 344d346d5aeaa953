"""Makes late work wait before a statement of psycopg 3.

The connection's own hook runs under its lock, where a wait would stop all others that share it.
"""

import functools
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import psycopg

from ..._coordinator.late_work import learn_decision, learn_decision_async


@functools.cache
def delay_late_statements() -> None:
    _wrap(psycopg.Cursor, _delayed, "execute", "executemany", "stream", "copy")
    _wrap(psycopg.ServerCursor, _delayed, "execute")
    _wrap(psycopg.Transaction, _delayed, "__enter__")
    _wrap(psycopg.AsyncCursor, _delayed_async, "execute", "executemany")
    _wrap(psycopg.AsyncCursor, _delayed_stream, "stream")
    _wrap(psycopg.AsyncCursor, _delayed_copy, "copy")
    _wrap(psycopg.AsyncServerCursor, _delayed_async, "execute")
    _wrap(psycopg.AsyncTransaction, _delayed_async, "__aenter__")


def _wrap(owner: type, wrapper: Callable[[Any], Any], *names: str) -> None:
    for name in names:
        method = getattr(owner, name)
        setattr(owner, name, functools.wraps(method)(wrapper(method)))


def _may_wait(user: Any) -> bool:
    link = getattr(user.connection, "_accede", None)
    return link is not None and link.is_between_transactions()


def _delayed(method: Any) -> Any:
    def run(user: Any, *args: Any, **kwargs: Any) -> Any:
        if _may_wait(user):
            learn_decision()
        return method(user, *args, **kwargs)

    return run


def _delayed_async(method: Any) -> Any:
    async def run(user: Any, *args: Any, **kwargs: Any) -> Any:
        if _may_wait(user):
            await learn_decision_async()
        return await method(user, *args, **kwargs)

    return run


def _delayed_stream(stream: Any) -> Any:
    async def run(cursor: Any, *args: Any, **kwargs: Any) -> AsyncIterator[Any]:
        if _may_wait(cursor):
            await learn_decision_async()
        rows = stream(cursor, *args, **kwargs)
        try:
            async for row in rows:
                yield row
        finally:
            await rows.aclose()

    return run


def _delayed_copy(copy: Any) -> Any:
    async def run(cursor: Any, *args: Any, **kwargs: Any) -> AsyncIterator[Any]:
        if _may_wait(cursor):
            await learn_decision_async()
        async with copy(cursor, *args, **kwargs) as copying:
            yield copying

    return asynccontextmanager(run)
