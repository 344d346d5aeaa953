"""Hooks an optional library whether it is imported before or after this package."""

import sys
from collections.abc import Callable
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any

from ._context.scope import log

_waiting: dict[str, Callable[[Any], None]] = {}


def when_imported[T: Callable[[Any], None]](name: str) -> Callable[[T], T]:
    """Decorates a function that takes the module. It does not import the module."""

    def register(hook: T) -> T:
        if module := sys.modules.get(name):
            _run(hook, module)
        else:
            _waiting[name] = hook
        return hook

    return register


def _run(hook: Callable[[Any], None], module: ModuleType) -> None:
    try:
        hook(module)
    except AttributeError as error:
        log.warning(
            "cannot hook this version of %s, so it is not marked or checked: %s",
            module.__name__,
            error,
        )


class _Finder:
    """Lets the other finders find a module, and only replaces its loader."""

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> ModuleSpec | None:
        if not (hook := _waiting.get(name)):
            return None
        # Not `importlib.util.find_spec`, which may wait for another thread's import of the parent
        # while this one holds the import lock.
        later = sys.meta_path[sys.meta_path.index(self) + 1 :]
        specs = (it.find_spec(name, path, target) for it in later if hasattr(it, "find_spec"))
        spec: Any = next(filter(None, specs), None)
        if not (spec and hasattr(spec.loader, "exec_module")):
            return None
        spec.loader = _Loader(spec.loader, hook)
        found: ModuleSpec = spec
        return found


class _Loader:
    def __init__(self, loader: Any, hook: Callable[[Any], None]) -> None:
        self._loader, self._hook = loader, hook

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: Any) -> None:
        module.__loader__ = module.__spec__.loader = self._loader
        self._loader.exec_module(module)
        _run(self._hook, module)


sys.meta_path.insert(0, _Finder())
