"""Marks what Django runs outside the middleware as a `job`."""

import functools
from contextlib import AbstractContextManager, nullcontext
from typing import Any

from django.conf import settings
from django.core import signals
from django.core.handlers import base
from django.core.management import BaseCommand

from .._calls.headers import is_ordinary
from .._context.scope import Scope, current_scope, entered
from .._transactions.blocks import as_job, job


@functools.cache
def mark_own_work() -> None:
    command: Any = BaseCommand
    # Not `execute`: a thread that has lost its XID may get there through `call_command`.
    command.run_from_argv = as_job(command.run_from_argv)
    # These are not part of a request's work, so they are ordinary even if it has an XID.
    for signal in (signals.request_started, signals.request_finished):
        for name in ("send", "asend"):
            setattr(signal, name, as_job(getattr(signal, name)))
    handlers: Any = base
    handlers.log_response = as_job(handlers.log_response)
    _mark_ordinary_requests(handlers.BaseHandler)


def _mark_ordinary_requests(handler_class: Any) -> None:
    """Covers the middleware before ours. Under an XID, its writes must not become ordinary."""
    respond, respond_async = handler_class.get_response, handler_class.get_response_async

    @functools.wraps(respond)
    def get_response(handler: Any, request: Any) -> Any:
        if not _is_ordinary(request):
            with _unmarked():
                return respond(handler, request)
        with job():
            return _closing_as_job(respond(handler, request))

    @functools.wraps(respond_async)
    async def get_response_async(handler: Any, request: Any) -> Any:
        if not _is_ordinary(request):
            with _unmarked():
                return await respond_async(handler, request)
        with job():
            return _closing_as_job(await respond_async(handler, request))

    handler_class.get_response, handler_class.get_response_async = get_response, get_response_async


def _is_ordinary(request: Any) -> bool:
    return getattr(settings, "ACCEDE_LOCAL_BY_DEFAULT", True) and is_ordinary(request.META)


def _unmarked() -> AbstractContextManager[None]:
    """For the first request with an XID, or one that a test sends from its own `job`."""
    return entered(Scope()) if current_scope().is_ordinary else nullcontext()


def _closing_as_job(response: Any) -> Any:
    plain_close = response.close

    def close() -> None:
        # The cycle would keep the body in memory, and the function would prevent pickling.
        vars(response).pop("close", None)
        with job():
            plain_close()

    response.close = close
    return response
