"""JSON for inputs and results, which must come back as they were."""

import base64
import json
from typing import Any

# The coordinator's parser stops at 128 levels.
_MAX_DEPTH = 100
_SCALARS = (str, int, float, bool, type(None))
_REMEDY = "use only dict with str keys, list, str, int, float, bool and None"


class NotJsonError(ValueError):
    """Its text gives the reason and the remedy, and follows the value's name in a sentence."""


def encode(value: object, limit: int, *, exact_types: bool = False) -> bytes:
    """Refuses a value that would not be equal after decoding, or with `exact_types` not alike."""
    _check(value, exact_types, depth=0)
    try:
        text = json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":"))
        content = text.encode()
    except UnicodeEncodeError:
        raise NotJsonError("has a lone surrogate; use valid Unicode") from None
    except ValueError as error:
        raise NotJsonError(f"has a number that JSON cannot hold ({error}); use a text") from None
    if len(content) > limit:
        raise NotJsonError(
            f"has {len(content)} bytes of JSON, over the limit {limit}; store the data elsewhere "
            "and use its id"
        )
    return content


def to_base64(content: bytes) -> str:
    return base64.b64encode(content).decode()


def from_base64(text: str | None) -> Any:
    """Decodes the JSON in a field of the coordinator's response."""
    return json.loads(base64.b64decode(text)) if text else None


def _check(value: object, exact_types: bool, depth: int) -> None:
    if depth > _MAX_DEPTH:
        raise NotJsonError(f"contains itself, or has more than {_MAX_DEPTH} levels; flatten it")
    kinds = (dict, list, *_SCALARS)
    if not (type(value) in kinds if exact_types else isinstance(value, kinds)):
        raise NotJsonError(f"has a {type(value).__name__}, which JSON does not keep; {_REMEDY}")
    if isinstance(value, dict):
        for key in value:
            if not isinstance(key, str):
                raise NotJsonError(f"has a key of the type {type(key).__name__}; {_REMEDY}")
        value = [*value, *value.values()]
    if isinstance(value, list):
        for item in value:
            _check(item, exact_types, depth + 1)
