"""Add `accede.django` to INSTALLED_APPS, and `accede.django.XidMiddleware` to MIDDLEWARE."""

from ._messages import publish, receive, record
from ._middleware import XidMiddleware

__all__ = ["XidMiddleware", "publish", "receive", "record"]
