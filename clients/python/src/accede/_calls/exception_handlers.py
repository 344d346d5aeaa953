"""Notices an exception that a framework's handler may turn into a successful response."""

import functools
import importlib
from collections.abc import Callable
from typing import Any

from .._context.scope import Scope, current_scope
from .._context.work import ask, ask_async, pending
from .._imports import when_imported


def _note(scope: Scope, error: BaseException) -> None:
    """Now, because the exception's handler may write too. What is pending may still commit."""
    if pending(scope) or scope.may_have_written:
        scope.handled_exception = type(error).__name__


def _note_exception(error: BaseException) -> None:
    if (scope := current_scope()).live_xid:
        ask(scope)
        _note(scope, error)


async def _note_exception_async(error: BaseException) -> None:
    if (scope := current_scope()).live_xid:
        await ask_async(scope)
        _note(scope, error)


def _noting_argument(handle: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(handle)
    def run(owner: object, error: BaseException, *args: Any, **kwargs: Any) -> Any:
        _note_exception(error)
        return handle(owner, error, *args, **kwargs)

    return run


@when_imported("django.core.handlers.base")
def _hook_django(module: Any) -> None:
    """Every exception of a view comes here first, also on its way to `handler500`."""
    handler = module.BaseHandler
    handler.process_exception_by_middleware = _noting_argument(
        handler.process_exception_by_middleware
    )


@when_imported("rest_framework.views")
def _hook_rest_framework(module: Any) -> None:
    module.APIView.handle_exception = _noting_argument(module.APIView.handle_exception)


@when_imported("ninja.main")
def _hook_ninja(module: Any) -> None:
    plain_handle = module.NinjaAPI.on_exception

    @functools.wraps(plain_handle)
    def on_exception(api: object, request: object, exc: BaseException) -> Any:
        _note_exception(exc)
        return plain_handle(api, request, exc)

    module.NinjaAPI.on_exception = on_exception


@when_imported("flask.app")
def _hook_flask(module: Any) -> None:
    """Not `handle_user_exception`, which extensions such as Flask-RESTful replace."""
    plain_dispatch = module.Flask.dispatch_request

    @functools.wraps(plain_dispatch)
    def dispatch_request(*args: Any, **kwargs: Any) -> Any:
        try:
            return plain_dispatch(*args, **kwargs)
        except Exception as error:
            _note_exception(error)
            raise

    module.Flask.dispatch_request = dispatch_request


@when_imported("starlette.middleware.exceptions")
def _hook_starlette(module: Any) -> None:
    middleware = module.ExceptionMiddleware
    plain_init, plain_call = middleware.__init__, middleware.__call__
    concurrency = importlib.import_module("starlette.concurrency")
    is_async = importlib.import_module("starlette._utils").is_async_callable

    async def handle(handler: Any, request: Any, error: Exception) -> Any:
        await _note_exception_async(error)
        if is_async(handler):
            return await handler(request, error)
        return await concurrency.run_in_threadpool(handler, request, error)

    @functools.wraps(plain_init)
    def init(own: Any, *args: Any, **kwargs: Any) -> None:
        plain_init(own, *args, **kwargs)
        for handlers in (own._exception_handlers, own._status_handlers):
            handlers.update({key: functools.partial(handle, it) for key, it in handlers.items()})

    @functools.wraps(plain_call)
    async def call(*args: Any, **kwargs: Any) -> None:
        try:
            await plain_call(*args, **kwargs)
        except Exception as error:
            # The application's own middleware may still catch it.
            await _note_exception_async(error)
            raise

    middleware.__init__, middleware.__call__ = init, call
