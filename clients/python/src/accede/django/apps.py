"""Hooks Django's connections in every process: servers, management commands and task workers."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from django.apps import AppConfig
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.signals import connection_created

from .._dbapi import ending
from .._drivers import hook
from .._hook import thread_cleanups
from ._aliases import check_settings, joins
from ._on_commit import defer_on_commit
from ._unjoined import refuse_writes


class AccedeConfig(AppConfig):
    name = "accede.django"
    label = "accede"

    def ready(self) -> None:
        check_settings()
        defer_on_commit()
        thread_cleanups.add(connections.close_all)
        connection_created.connect(_hook)
        # An app that was loaded earlier may have connected already.
        for connection in connections.all(initialized_only=True):
            if connection.connection is not None:
                _hook(connection)


def _hook(connection: BaseDatabaseWrapper, **signal: object) -> None:
    if not joins(connection):
        refuse_writes(connection)
        return
    hook(connection.connection)
    if "_commit" not in vars(connection):
        wrapper: Any = connection
        wrapper._commit = _observed(wrapper, wrapper._commit, commits=True)
        wrapper._rollback = _observed(wrapper, wrapper._rollback, commits=False)


def _observed(wrapper: Any, end: Callable[[], None], commits: bool) -> Callable[[], None]:
    def observed() -> None:
        with ending(wrapper.connection, commits):
            end()

    return observed
