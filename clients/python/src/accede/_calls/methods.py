"""Lets the hook on a client's instance call the method that it hides."""

import inspect
from collections.abc import Callable
from typing import Any


def hidden_method(client: object, name: str) -> Callable[..., Any]:
    """Asks the class at each call, because mocks and tracing libraries patch it at any time."""
    if name in vars(client) or not hasattr(type(client), name):
        own: Callable[..., Any] = getattr(client, name)
        return own

    def call(*args: Any, **kwargs: Any) -> Any:
        method = inspect.getattr_static(type(client), name)
        # Unlike a function, a mock is not bound to the instance.
        if bind := getattr(type(method), "__get__", None):
            method = bind(method, client, type(client))
        return method(*args, **kwargs)

    return call
