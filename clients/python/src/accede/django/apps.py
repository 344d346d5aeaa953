"""Hooks Django's connections in every process: servers, management commands and task workers."""

import functools
from collections.abc import Callable
from contextlib import nullcontext, suppress
from typing import Any

from django.apps import AppConfig
from django.conf import settings
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.signals import connection_created
from django.db.transaction import Atomic

from .._actions.handlers import handler_contexts
from .._actions.remote_work import enclosing_write_checks
from .._coordinator.late_work import wait_for_decision
from .._databases.address import Address, address_of
from .._databases.after_commit import running_postponed
from .._databases.drivers import hook
from .._databases.errors import mysql_package
from .._databases.mysql.drivers import hook_and_ask
from .._databases.pools.psycopg import add_gate
from .._databases.postgresql.dbapi import ending, hook_all_cursors
from .._databases.registry import discoveries, note_connection, note_database
from .._transactions.hook import thread_cleanups
from ._aliases import check_settings, is_outside, joins, may_join
from ._enclosing import check_for_test_case, has_written_before, watch_atomic
from ._on_commit import defer_on_commit
from ._own_work import mark_own_work
from ._silent_rollbacks import notice_silent_rollbacks
from ._sql import is_database, outside_atomic
from ._system_checks import check_middleware
from ._unjoined import refuse_writes


class AccedeConfig(AppConfig):
    name = "accede.django"
    label = "accede"

    def ready(self) -> None:
        check_settings()
        checks.register(check_middleware)
        defer_on_commit()
        notice_silent_rollbacks()
        _watch_commits()
        _watch_connecting()
        mark_own_work()
        # Django raises this if neither driver for PostgreSQL is installed.
        with suppress(ImproperlyConfigured):
            _hook_postgresql_backend()
        thread_cleanups.add(connections.close_all)
        handler_contexts.add(outside_atomic)
        enclosing_write_checks.add(has_written_before)
        _note_databases()
        connection_created.connect(_hook)
        # An app that was loaded earlier may have connected already.
        for connection in connections.all(initialized_only=True):
            if connection.connection is not None:
                _hook(connection)


def _note_databases() -> None:
    # Not `connections.all()`, which would import the driver of every alias.
    listed = getattr(settings, "ACCEDE_DATABASES", None)
    if joins(connections[DEFAULT_DB_ALIAS]):
        note_database(DEFAULT_DB_ALIAS)
        return
    discoveries.add(_discover_default)
    if listed or any("postg" in it["ENGINE"] for it in connections.settings.values()):
        note_connection()


def _discover_default() -> None:
    if is_database(DEFAULT_DB_ALIAS):
        note_database(DEFAULT_DB_ALIAS)


@functools.cache
def _watch_commits() -> None:
    for owner, name in ((Atomic, "__exit__"), (BaseDatabaseWrapper, "commit")):
        setattr(owner, name, running_postponed(getattr(owner, name)))


@functools.cache
def _watch_connecting() -> None:
    wrapper_class: Any = BaseDatabaseWrapper
    connect = wrapper_class.connect

    @functools.wraps(connect)
    def connect_after_decision(connection: BaseDatabaseWrapper) -> None:
        # Each thread opens a connection, so waiting threads could use up those of the server.
        if not is_outside(connection.alias):
            wait_for_decision()
        address = _address(connection)
        is_watched = joins(connection) or (may_join(connection) and address.is_direct is False)
        pool = getattr(connection, "pool", None) if is_watched else None
        with address.connecting(pool) if is_watched else nullcontext():
            connect(connection)

    wrapper_class.connect = connect_after_decision


def _address(connection: BaseDatabaseWrapper) -> Address:
    database = connection.settings_dict
    return address_of(database.get("HOST"), database.get("PORT"), connection.alias)


@functools.cache
def _hook_postgresql_backend() -> None:
    from django.db.backends.postgresql import base

    wrapper_class: Any = base.DatabaseWrapper
    connect = wrapper_class.get_new_connection

    @functools.wraps(connect)
    def get_new_connection(connection: BaseDatabaseWrapper, conn_params: dict[str, Any]) -> Any:
        if wrapper_class.Database.__name__ == "psycopg2":
            hook_all_cursors(conn_params)
        elif joins(connection) and (pool := getattr(connection, "pool", None)):
            add_gate(pool)
        return connect(connection, conn_params)

    wrapper_class.get_new_connection = get_new_connection


def _hook(connection: BaseDatabaseWrapper, **signal: object) -> None:
    watch_atomic(connection)
    if not joins(connection):
        if may_join(connection) and hook_and_ask(connection.connection):
            _hook_driver(connection)
        else:
            refuse_writes(connection)
        return
    if connection.vendor == "mysql" and not mysql_package(connection.connection):
        connection.close()
        raise ImproperlyConfigured(
            f"the driver of the database {connection.alias!r} cannot be hooked; use "
            "django.db.backends.mysql, with mysqlclient or PyMySQL"
        )
    _hook_driver(connection)
    if "_commit" not in vars(connection):
        wrapper: Any = connection
        wrapper._commit = _observed(wrapper, wrapper._commit, commits=True)
        wrapper._rollback = _observed(wrapper, wrapper._rollback, commits=False)


def _hook_driver(connection: BaseDatabaseWrapper) -> None:
    link = hook(connection.connection)
    link.is_in_test_case = check_for_test_case(connection)
    link.note_address(_address(connection))


def _observed(wrapper: Any, end: Callable[[], None], commits: bool) -> Callable[[], None]:
    def observed() -> None:
        with ending(wrapper.connection, commits):
            end()

    return observed
