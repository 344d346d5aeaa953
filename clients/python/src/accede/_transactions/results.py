"""A keyed function's result as JSON, from which a duplicate gets an equal one of the same type."""

import functools
import importlib
import inspect
import json
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, get_type_hints

from .._context.signatures import signature_of
from .._coordinator.json import NotJsonError, encode
from .._errors import describe

_MAX_BYTES = 65_536
_TYPED = "$typed"
"""Marks what needs the annotation. FastAPI also lets a function return its model as a dict."""


class Results:
    """Plain JSON is kept as it is. Pydantic converts anything else by the return annotation."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self._function = function

    def encode(self, result: object) -> bytes:
        """Raises NotJsonError."""
        try:
            if _is_typed(result):
                raise NotJsonError(f"has the reserved key {_TYPED}; rename it")
            return encode(result, _MAX_BYTES, exact_types=True)
        except NotJsonError as error:
            try:
                typed = self._dump(result)
            except Exception as cause:
                raise NotJsonError(
                    f"{error}. Or annotate the return type for Pydantic 2, which now fails with: "
                    + describe(cause)
                ) from None
        return encode({_TYPED: typed}, _MAX_BYTES)

    def decode(self, stored: Any) -> object:
        """Takes parsed JSON. Raises Pydantic's errors if the annotation no longer fits."""
        return self._load(stored[_TYPED]) if _is_typed(stored) else stored

    def _dump(self, result: object) -> object:
        # A model may accept only its aliases, or only its fields' names.
        for by_alias in (True, False):
            options = {"by_alias": by_alias, "round_trip": True, "warnings": False}
            typed = json.loads(self._adapter.dump_json(result, **options))
            try:
                if _is_alike(self._load(typed), result):
                    return typed
            except ValueError:
                continue
        raise ValueError("the result comes back from JSON as another value")

    def _load(self, typed: object) -> object:
        return self._adapter.validate_json(json.dumps(typed))

    @functools.cached_property
    def _adapter(self) -> Any:
        """Late, because the annotation may name a class that is defined after the function."""
        annotation = signature_of(self._function).return_annotation
        if annotation is inspect.Signature.empty:
            raise TypeError("the function has no return annotation")
        # Without the parameters, whose types may be imported only for a type checker.
        holder = SimpleNamespace(__annotations__={"return": annotation})
        names = getattr(inspect.unwrap(self._function), "__globals__", {})
        kind = get_type_hints(holder, names, include_extras=True)["return"]
        return importlib.import_module("pydantic").TypeAdapter(kind)


def _is_typed(value: object) -> bool:
    return isinstance(value, dict) and list(value) == [_TYPED]


def _is_alike(one: Any, other: Any) -> bool:
    """Equality is not enough, because a member of an enum may equal its value."""
    if type(one) is not type(other) or one != other:
        return False
    if isinstance(one, dict):
        return all(_is_alike(one[key], other[key]) for key in one)
    return not isinstance(one, (list, tuple)) or all(map(_is_alike, one, other, strict=True))
