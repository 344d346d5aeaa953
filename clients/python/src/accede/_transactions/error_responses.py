"""Results of a transaction's function that tell a web client of a failure."""

import inspect
import sys
from collections.abc import Callable
from typing import Any

# Not the responses of HTTP clients, which are another service's.
_RESPONSES = {
    ("django.http.response", "HttpResponseBase"),
    ("starlette.responses", "Response"),
    ("werkzeug.sansio.response", "Response"),
}


def error_status_of(function: Callable[..., Any], result: Any) -> int | None:
    """Returns the status if the result is a framework's response with an error."""
    # By type, because `isinstance` would evaluate a lazy object, such as Django's `request.user`.
    if type(result) is tuple and len(result) in (2, 3):
        if not (_is_response(result[0]) or _is_flask_view(function)):
            return None
        # Flask also takes a text such as "402 PAYMENT REQUIRED", or only headers.
        if isinstance(result[1], (int, str)):
            return if_error(result[1])
        result = result[0]
    return if_error(result.status_code) if _is_response(result) else None


def if_error(status: int | str) -> int | None:
    if isinstance(status, str):
        status = int(status[:3]) if status[:3].isdecimal() else 0
    return int(status) if status >= 400 else None


def _is_response(value: object) -> bool:
    return any((base.__module__, base.__name__) in _RESPONSES for base in type(value).__mro__)


def _is_flask_view(function: Callable[..., Any]) -> bool:
    """Whether Flask has called this for the current request, and so takes a tuple as a response."""
    flask = sys.modules.get("flask")
    if not (flask and flask.has_request_context()):
        return False
    view = flask.current_app.view_functions.get(flask.request.endpoint)
    owner = getattr(view, "view_class", None)
    methods = (
        getattr(owner, it, None) for it in (flask.request.method.lower(), "dispatch_request")
    )
    return any(it and inspect.unwrap(it) is inspect.unwrap(function) for it in (view, *methods))
