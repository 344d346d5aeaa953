"""Puts the pool gate before a pool of psycopg_pool, which Django uses too."""

import inspect
import threading
from typing import Any

from ..._context.waiting import running_loop
from ..._coordinator.late_work import must_wait
from .gate import PoolGate

_KEY = "_accede_checkout"
# Django creates its pool in whichever threads need it first.
_adding = threading.Lock()


def add_gate(pool: Any) -> None:
    with _adding:
        if not hasattr(pool, "_accede_gate"):
            kind = f"psycopg_pool.{type(pool).__name__}"
            pool._accede_gate = PoolGate(kind, lambda: pool.max_size)
            _route_through(pool._accede_gate, pool)


def _route_through(gate: PoolGate, pool: Any) -> None:
    take, give_back = pool.getconn, pool.putconn

    def getconn(*args: Any, **kwargs: Any) -> Any:
        with gate.taking(checkout := gate.enter()):
            connection = take(*args, **kwargs)
        setattr(connection, _KEY, checkout)
        if must_wait() and not running_loop():
            putconn(connection)
            return getconn(*args, **kwargs)
        return connection

    async def getconn_async(*args: Any, **kwargs: Any) -> Any:
        with gate.taking(checkout := await gate.enter_async()):
            connection = await take(*args, **kwargs)
        setattr(connection, _KEY, checkout)
        if must_wait():
            await putconn_async(connection)
            return await getconn_async(*args, **kwargs)
        return connection

    def putconn(conn: Any) -> None:
        checkout = vars(conn).pop(_KEY, None)
        try:
            give_back(conn)
        finally:
            gate.leave(checkout)

    async def putconn_async(conn: Any) -> None:
        checkout = vars(conn).pop(_KEY, None)
        try:
            await give_back(conn)
        finally:
            gate.leave(checkout)

    is_async = inspect.iscoroutinefunction(take)
    pool.putconn, pool.getconn = (putconn_async, getconn_async) if is_async else (putconn, getconn)
