"""Add `accede.django` to INSTALLED_APPS, and `accede.django.XidMiddleware` to MIDDLEWARE."""

from ._middleware import XidMiddleware

__all__ = ["XidMiddleware"]
