"""Results of a transaction's function that stand for work which has yet to run."""

from __future__ import annotations

import asyncio
import concurrent.futures
from collections.abc import Generator
from types import AsyncGeneratorType, CoroutineType, FunctionType, GeneratorType
from typing import Any

from .._context.checks import refuses
from .._context.scope import Resumable, Scope

_FUTURES = (asyncio.Future, concurrent.futures.Future)
_REFUSAL = "that transaction returned a lazy result, such as a generator; consume it inside"


def check_result(name: str, result: Any, own_scope: Scope | None) -> Any:
    """Returns what the caller gets, or raises TypeError. `own_scope` is None after a join.

    A lazy result may only read, so it passes, but cannot write after the commit. Its writes cannot
    be told from the scope's other late work, which therefore cannot write either.
    """
    # By type, because `isinstance` would evaluate a lazy object, such as Django's `request.user`.
    kind, subject = type(result), f"transaction {name!r} returned"
    if kind is CoroutineType:
        result.close()
        raise TypeError(f"{subject} a coroutine, which would run after it; await it inside")
    if _is_cold_observable(kind):
        raise TypeError(f"{subject} an Observable, which would run after it; run it inside")
    is_running = issubclass(kind, _FUTURES) and not result.done()
    problem = f"{subject} a task or a future that was not done; wait for it inside"
    if is_running and (refusal := refuses("returned work", problem)):
        raise TypeError(refusal)
    if own_scope is None:
        return result
    if kind in (GeneratorType, map, filter, zip, enumerate) or kind.__module__ == "itertools":
        result = _named_as(result, _generate(_Confined(result, own_scope)))
    elif kind is AsyncGeneratorType:
        result = _named_as(result, Resumable(own_scope).iterate_async(result))
    elif not is_running and kind is not FunctionType:
        return result
    own_scope.refusal_after_commit = _REFUSAL
    return result


def _is_cold_observable(kind: type) -> bool:
    """Recognizes RxPY. A subject also has `on_next`, and a subscription to it starts nothing."""
    is_observable = any(base.__name__ == "Observable" for base in kind.__mro__)
    return is_observable and hasattr(kind, "pipe") and not hasattr(kind, "on_next")


def _named_as(items: Any, generator: Any) -> Any:
    """By that name, the check of an outer wrapper tells an expression from other generators."""
    generator.__name__ = getattr(items, "__name__", "<genexpr>")
    return generator


def _generate(items: _Confined) -> Generator[Any, Any, Any]:
    """Frameworks recognize only a real generator."""
    return (yield from items)


class _Confined(Generator[Any, Any, Any]):
    """Steps an iterator in a scope. It would otherwise run in that of its consumer."""

    def __init__(self, items: Any, scope: Scope) -> None:
        self._items, self._steps = items, Resumable(scope)

    def send(self, value: Any) -> Any:
        with self._steps:
            return next(self._items) if value is None else self._items.send(value)

    def throw(self, error: Any, *details: Any) -> Any:
        if not hasattr(self._items, "throw"):
            raise error
        with self._steps:
            return self._items.throw(error, *details)

    def close(self) -> None:
        if hasattr(self._items, "close"):
            with self._steps:
                self._items.close()
