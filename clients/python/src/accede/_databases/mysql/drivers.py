"""Hooks the connections of PyMySQL, mysqlclient, aiomysql and asyncmy.

Their cursors all send through the connection's `query`, so a subclass sees every statement.
"""

import functools
import importlib
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any

from ..after_commit import running_postponed
from ..batches import batch
from ..connection import links
from ..errors import mysql_package
from ..sql_text import Effect, effects_of
from .link import MySqlLink, finish

_IS_CONNECTED: dict[str, Callable[[Any], object]] = {
    "pymysql": lambda driver: driver.open,
    "MySQLdb": lambda driver: driver.open,
    "aiomysql": lambda driver: not driver.closed,
    "asyncmy": lambda driver: driver.connected,
}
_ASYNCHRONOUS = ("aiomysql", "asyncmy")
_EFFECTS = {
    "begin": [Effect.BEGIN],
    "commit": [Effect.COMMIT],
    "rollback": [Effect.ROLLBACK],
    "change_user": [Effect.ROLLBACK],
    "autocommit": [],
    "select_db": [Effect.NONE],
}


def hook_and_ask(driver: Any) -> bool:
    """Returns whether the connection reaches the proxy. Only for synchronous drivers."""
    if not mysql_package(driver):
        return False
    hook(driver)
    return bool(finish(driver._accede.reaches_proxy()))


def hook(driver: Any) -> None:
    if driver in links:
        return
    package = str(mysql_package(driver))
    link = MySqlLink(driver, _IS_CONNECTED[package], is_async=package in _ASYNCHRONOUS)
    links[driver] = driver._accede = link
    driver.__class__ = _hooked(driver.__class__, package)
    # The statements that asyncmy has prepared so far are not hooked.
    getattr(driver, "_stmt_cache", {}).clear()
    if package == "MySQLdb":
        # This ends the reconnecting that an earlier `ping(True)` has switched on, even if it fails.
        with suppress(Exception):
            driver.ping()


@functools.cache
def _hooked(base: Any, package: str) -> type:
    def method(name: str, around: Callable[..., Coroutine[Any, Any, Any]]) -> Callable[..., Any]:
        def steps(driver: Any, *args: Any, **kwargs: Any) -> Coroutine[Any, Any, Any]:
            call = functools.partial(getattr(base, name), driver, *args, **kwargs)
            return around(driver._accede, call, *args, *kwargs.values())

        async def run_async(*args: Any, **kwargs: Any) -> Any:
            return await steps(*args, **kwargs)

        def run(*args: Any, **kwargs: Any) -> Any:
            return finish(steps(*args, **kwargs))

        return run_async if package in _ASYNCHRONOUS else run

    arounds: dict[str, Callable[..., Coroutine[Any, Any, Any]]] = {
        **{name: functools.partial(_with_effects, it) for name, it in _EFFECTS.items()},
        **dict.fromkeys(("query", "send_query"), _with_text),
        **dict.fromkeys(("connect", "_connect"), _reconnecting),
        "prepare": _preparing,
        "next_result": _reading_next,
    }
    if package == "MySQLdb":
        # Its `begin` calls `query`.
        del arounds["begin"]
        arounds["ping"] = _pinging
    methods = {name: method(name, it) for name, it in arounds.items() if hasattr(base, name)}
    if package not in _ASYNCHRONOUS:
        methods["commit"] = running_postponed(methods["commit"])
    if package == "asyncmy":
        methods["cursor"] = _with_hooked_cursors(base.cursor)
    else:
        _watch_batches(package)
    return type(base.__name__, (base,), {**methods, "__slots__": ()})


@functools.cache
def _watch_batches(package: str) -> None:
    """The connection sees each statement of `executemany`, but not that they are one call."""
    cursors = importlib.import_module(f"{package}.cursors")
    base = cursors.BaseCursor if package == "MySQLdb" else cursors.Cursor
    base.executemany = _as_batch(base.executemany, package)


def _with_hooked_cursors(new_cursor: Any) -> Callable[..., Any]:
    """asyncmy's cursors are compiled, so only a subclass can replace `executemany`."""

    def hooked(driver: Any, cursor: Any = None) -> Any:
        given = cursor or driver._cursor_cls
        return new_cursor(driver, _hooked_cursor(given) if isinstance(given, type) else given)

    return hooked


@functools.lru_cache(maxsize=32)
def _hooked_cursor(base: Any) -> type:
    return type(base.__name__, (base,), {"executemany": _as_batch(base.executemany, "asyncmy")})


def _as_batch(executemany: Any, package: str) -> Callable[..., Any]:
    def run(cursor: Any, *args: Any, **kwargs: Any) -> Any:
        with batch(cursor.connection):
            return executemany(cursor, *args, **kwargs)

    async def run_async(cursor: Any, *args: Any, **kwargs: Any) -> Any:
        with batch(cursor.connection):
            return await executemany(cursor, *args, **kwargs)

    return functools.wraps(executemany)(run_async if package in _ASYNCHRONOUS else run)


async def _with_effects(effects: list[Effect], link: MySqlLink, call: Any, *_: object) -> Any:
    return await link.run(effects, call)


async def _with_text(link: MySqlLink, call: Any, text: object, *_: object) -> Any:
    return await link.run(effects_of(text) or [Effect.NONE], call, text)


async def _reading_next(link: MySqlLink, call: Any, *_: object) -> Any:
    return await link.next_result(call)


async def _reconnecting(link: MySqlLink, call: Any, *_: object) -> Any:
    return await link.reconnect(call)


async def _pinging(link: MySqlLink, call: Any, reconnect: object = False) -> Any:
    """After `ping(True)`, the C library would also reconnect inside any later statement."""
    if not reconnect:
        return call()
    ping_only = functools.partial(call.func, call.args[0])
    with suppress(Exception):
        return ping_only()
    try:
        return await link.reconnect(call)
    finally:
        with suppress(Exception):
            ping_only()


async def _preparing(link: MySqlLink, call: Any, text: object) -> Any:
    statement = await link.run([Effect.NONE], call)
    statement._accede = functools.partial(link.run, effects_of(text), text=text)
    statement.__class__ = _hooked_statement(statement.__class__)
    return statement


@functools.cache
def _hooked_statement(base: Any) -> type:
    """For asyncmy's prepared statements."""

    def method(execute: Any) -> Callable[..., Any]:
        async def run(statement: Any, *args: Any, **kwargs: Any) -> Any:
            return await statement._accede(functools.partial(execute, statement, *args, **kwargs))

        return run

    methods = {name: method(getattr(base, name)) for name in ("execute", "execute_bulk")}
    return type(base.__name__, (base,), {**methods, "__slots__": ()})
