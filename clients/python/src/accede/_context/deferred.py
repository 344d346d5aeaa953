"""Notices a wrapped function whose code does not run during its call."""

import inspect
from collections.abc import Callable
from contextlib import _GeneratorContextManagerBase
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Any

_DEFERRED = (GeneratorType, AsyncGeneratorType, CoroutineType, _GeneratorContextManagerBase)


def is_generator_function(function: object) -> bool:
    return inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function)


def refuse_deferred[Result](result: Result, function: Callable[..., Any], wrapper: str) -> Result:
    """Returns a function's result, unless that is code which would run outside its wrapper."""
    # By type, because `isinstance` would evaluate a lazy object, such as Django's `request.user`.
    if not issubclass(type(result), _DEFERRED) or getattr(result, "__name__", "") == "<genexpr>":
        return result
    if inspect.iscoroutine(result):
        result.close()
    raise TypeError(
        f"{function!r} returned a generator or a coroutine, whose code does not run inside "
        f"{wrapper}; wrap a function that consumes or awaits it"
    )
