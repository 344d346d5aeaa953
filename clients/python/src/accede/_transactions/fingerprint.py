"""A digest of a request, which tells a retry from another request with the same key."""

import dataclasses
import hashlib
import json
from collections.abc import Mapping
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any
from uuid import UUID


def fingerprint(request: object) -> int:
    """The same in every process. Raises TypeError, ValueError or RecursionError."""
    digest = hashlib.sha256(_json(request).encode(errors="surrogatepass")).digest()
    return int.from_bytes(digest[:8], "big")


def _json(value: object) -> str:
    return json.dumps(_plain(value), sort_keys=True, ensure_ascii=False, separators=(",", ":"))


def _plain(value: Any) -> object:
    """Never `repr` or `vars`, which may have addresses, or leave out what differs."""
    if isinstance(value, Enum):
        return _plain(value.value)
    if value is None or isinstance(value, (str, int, float)):
        return value
    if isinstance(value, (list, tuple)):
        return [_plain(item) for item in value]
    if isinstance(value, (set, frozenset)):
        return sorted(map(_json, value))
    if isinstance(value, (bytes, bytearray)):
        return value.hex()
    is_address = type(value).__module__ in ("ipaddress", "pydantic.networks")
    if is_address or isinstance(value, (UUID, Decimal, date, time, timedelta)):
        return str(value)
    return {name: _plain(field) for name, field in _fields(value).items()}


def _fields(value: Any) -> Mapping[Any, object]:
    if isinstance(value, Mapping):
        # A form of Django, Flask or Starlette shows only one of a name's values.
        return {name: getattr(value, "getlist", value.__getitem__)(name) for name in value}
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    if hasattr(type(value), "model_fields_set"):
        # Not `model_dump`, which leaves out the fields that are excluded from responses.
        names = [name for name in type(value).model_fields if _is_given(value, name)]
        return {name: getattr(value, name) for name in names} | (value.model_extra or {})
    raise TypeError(f"it has a {type(value).__name__}")


def _is_given(model: Any, name: str) -> bool:
    """Also true for a field that was changed in place, or that an ORM has loaded."""
    field, value = type(model).model_fields[name], getattr(model, name)
    if name in model.model_fields_set:
        return True
    if field.default_factory is None:
        return bool(value != field.default)
    # Any other default may be new for each retry, as a timestamp is.
    return isinstance(value, (list, dict, set)) or hasattr(type(value), "model_fields_set")
