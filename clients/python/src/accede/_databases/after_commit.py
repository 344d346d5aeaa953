"""Postpones the application's code from the moment of a local commit until that call returns.

At that moment, the driver has its connection locked, and the ORM is between two states.
"""

import functools
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any

from .._context.waiting import running_task

_postponed: ContextVar[tuple[object, list[Callable[[], object]]]] = ContextVar(
    "accede_postponed", default=(None, [])
)


def running_postponed(commit: Callable[..., Any]) -> Callable[..., Any]:
    """Wraps a synchronous method that may commit. Of nested calls, only the outermost counts."""

    @functools.wraps(commit)
    def run(*args: Any, **kwargs: Any) -> Any:
        task = running_task()
        if _postponed.get()[0] == task:
            return commit(*args, **kwargs)
        functions: list[Callable[[], object]] = []
        outer = _postponed.set((task, functions))
        try:
            return commit(*args, **kwargs)
        finally:
            _postponed.reset(outer)
            for function in functions:
                function()

    return run


def postpone(function: Callable[[], object]) -> bool:
    """Returns False if no wrapped method is running."""
    task, functions = _postponed.get()
    # A task that was started during such a call has inherited its list.
    if task != running_task():
        return False
    functions.append(function)
    return True
