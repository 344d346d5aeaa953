"""What `manage.py check` reports."""

from contextlib import suppress

from django.conf import settings
from django.core import checks
from django.utils.module_loading import import_string

from ._middleware import XidMiddleware

_MISSING = (
    "accede.django.XidMiddleware is not in MIDDLEWARE, so no request joins its caller's transaction"
)
_HINT = (
    "Add it as the first entry. If this project serves no requests, or wraps its application in "
    "the WSGI or ASGI middleware, add this check to SILENCED_SYSTEM_CHECKS."
)


def check_middleware(**options: object) -> list[checks.CheckMessage]:
    for path in settings.MIDDLEWARE or ():
        # Django reports a wrong path by itself, and a middleware may be a function.
        with suppress(ImportError, TypeError):
            if issubclass(import_string(path), XidMiddleware):
                return []
    return [checks.Error(_MISSING, hint=_HINT, id="accede.E001")]
