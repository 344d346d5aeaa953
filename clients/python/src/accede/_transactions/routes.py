"""Keeps a handler of FastAPI or Flask from running outside the transaction that is meant for it."""

import functools
import inspect
import traceback
import weakref
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractContextManager, ExitStack, asynccontextmanager, suppress
from types import CodeType, FunctionType
from typing import Any

from .._context.scope import Resumable, current_scope, entered, inherited_scope
from .._imports import when_imported
from .error_responses import if_error

_handlers: weakref.WeakSet[Any] = weakref.WeakSet()
"""The functions that a route calls, without their decorators."""


def mark_transactional[Function: Callable[..., Any]](wrapper: Function) -> Function:
    """An attribute, because `functools.wraps` passes it on to further decorators."""
    vars(wrapper)["_accede_transactional"] = True
    return wrapper


def refuse_decorating_a_route(function: Any) -> None:
    """A route's decorator has already handed the function to its framework, which would go on
    calling it directly. Other code may still wrap a handler later, for its own use."""
    plain = inspect.unwrap(function)
    if inspect.isfunction(plain) and plain in _handlers and _is_being_defined(plain):
        raise TypeError(
            f"@accede.transaction stands above the route of {plain.__name__}, so its requests "
            "would run outside the transaction; put it directly above `def`"
        )


def _is_being_defined(function: FunctionType) -> bool:
    """A `def` binds its name only after its last decorator."""
    for frame, _ in traceback.walk_stack(inspect.currentframe()):
        if _defines(frame.f_code, function.__code__):
            bound = frame.f_locals.get(function.__name__)
            return bound is None or inspect.unwrap(bound) is not function
    return False


def _defines(outer: CodeType, function: CodeType) -> bool:
    """A `def` with type parameters is nested in code of its own, which evaluates them."""
    return any(
        it is function or (it.co_name.startswith("<generic parameters") and _defines(it, function))
        for it in outer.co_consts
        if isinstance(it, CodeType)
    )


def _note_handler(function: Any) -> None:
    with suppress(TypeError):
        _handlers.add(inspect.unwrap(function))


@when_imported("flask.scaffold")
@when_imported("flask.sansio.scaffold")
def _hook_flask_routes(module: Any) -> None:
    plain_route = module.Scaffold.route

    @functools.wraps(plain_route)
    def route(*args: Any, **kwargs: Any) -> Callable[[Any], Any]:
        register = plain_route(*args, **kwargs)

        def note_and_register(function: Any) -> Any:
            _note_handler(function)
            return register(function)

        return note_and_register

    module.Scaffold.route = route


@when_imported("fastapi.routing")
def _hook_fastapi_routes(module: Any) -> None:
    def noting(plain_add: Callable[..., Any]) -> Callable[..., Any]:
        @functools.wraps(plain_add)
        def add(router: Any, path: str, endpoint: Any, *args: Any, **options: Any) -> Any:
            _note_handler(endpoint)
            return plain_add(router, path, endpoint, *args, **options)

        return add

    router = module.APIRouter
    router.add_api_route = noting(router.add_api_route)
    router.add_api_websocket_route = noting(router.add_api_websocket_route)
    plain_run = module.run_endpoint_function

    @functools.wraps(plain_run)
    async def run_endpoint(*, dependant: Any, values: dict[str, Any], **options: Any) -> Any:
        """A handler may set its status on a parameter, and return only the body."""
        response, origin = values.get(dependant.response_param_name), current_scope().origin
        if response and origin:
            origin.error_status = lambda: response.status_code and if_error(response.status_code)
        return await plain_run(dependant=dependant, values=values, **options)

    module.run_endpoint_function = run_endpoint


@when_imported("fastapi.params")
def _hook_fastapi_declarations(module: Any) -> None:
    def checking(plain_init: Callable[..., None]) -> Callable[..., None]:
        @functools.wraps(plain_init)
        def init(declaration: Any, *args: Any, **kwargs: Any) -> None:
            plain_init(declaration, *args, **kwargs)
            _refuse_transactional_dependency(declaration.dependency)

        return init

    for kind in (module.Depends, module.Security):
        kind.__init__ = checking(kind.__init__)


def _refuse_transactional_dependency(dependency: Any) -> None:
    function = dependency if inspect.isroutine(dependency) else type(dependency).__call__
    if getattr(function, "_accede_transactional", None) is True:
        raise TypeError(
            f"the dependency {function.__qualname__} has @accede.transaction, which would commit "
            "before the handler runs; decorate the handler, or put `with accede.transaction(…)` "
            "around a `yield`. To commit first on purpose, use that `with` without a `yield`"
        )


class _Dependency:
    """A synchronous dependency, each half of which FastAPI runs in a copy of the context."""

    def __init__(self, manager: AbstractContextManager[Any]) -> None:
        self._manager = manager
        self.scope = self._outer = inherited_scope()

    @property
    def has_open_transaction(self) -> bool:
        return self.scope is not self._outer and self.scope.hooks is not None

    def __enter__(self) -> Any:
        value = self._manager.__enter__()
        self.scope = inherited_scope()
        return value

    def __exit__(self, kind: Any, error: Any, trace: Any) -> Any:
        with Resumable(self.scope if self.has_open_transaction else inherited_scope()):
            return self._manager.__exit__(kind, error, trace)


@when_imported("fastapi.dependencies.utils")
def _hook_fastapi_dependencies(module: Any) -> None:
    """A transaction around a dependency's `yield` must reach the handler, as an async one does."""
    plain_run = module.contextmanager_in_threadpool

    @asynccontextmanager
    async def run(manager: AbstractContextManager[Any]) -> AsyncIterator[Any]:
        dependency = _Dependency(manager)
        async with plain_run(dependency) as value:
            with ExitStack() as scopes:
                if dependency.has_open_transaction:
                    scopes.enter_context(entered(dependency.scope))
                yield value

    module.contextmanager_in_threadpool = run
