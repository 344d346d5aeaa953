"""Puts the pool gate before a pool of SQLAlchemy."""

from typing import Any

from sqlalchemy.util import await_only

from ..._context.waiting import running_loop
from ..._coordinator.late_work import must_wait
from ..address import Address
from ..connection import link_of
from .gate import PoolGate

_KEY = "accede_checkout"


def add_gate(pool: Any, address: Address) -> Any:
    """Returns the pool. Events would not do, because none comes before the pool's own wait."""
    if hasattr(pool, "_accede_gate"):
        return pool
    # The gate of a pool without a limit only makes late work wait.
    size = pool.size() + pool._max_overflow if getattr(pool, "_max_overflow", -1) >= 0 else 0
    gate = pool._accede_gate = PoolGate(f"sqlalchemy.{type(pool).__name__}", lambda: size)
    take, give_back, recreate = pool.connect, pool._do_return_conn, pool.recreate

    def connect() -> Any:
        checkout = await_only(gate.enter_async()) if pool._is_asyncio else gate.enter()
        with gate.taking(checkout), address.connecting():
            connection = take()
        if link := link_of(connection.driver_connection):
            link.note_address(address)
        connection.record_info[_KEY] = checkout
        if must_wait() and (pool._is_asyncio or not running_loop()):
            connection.close()
            return connect()
        return connection

    def return_connection(record: Any) -> None:
        checkout = record.record_info.pop(_KEY, None)
        try:
            give_back(record)
        finally:
            gate.leave(checkout)

    pool.connect, pool._do_return_conn = connect, return_connection
    # `Engine.dispose` replaces the pool.
    pool.recreate = lambda: add_gate(recreate(), address)
    return pool
