"""Publishes and receives messages in Django's transactions."""

from collections.abc import Callable, Mapping
from uuid import UUID

from django.db import DEFAULT_DB_ALIAS, connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.http import HttpRequest

from .._actions.messages import (
    Row,
    check_joins,
    inbox_insert,
    inbox_preamble,
    inbox_row,
    no_transaction,
    outbox_insert,
    outbox_row,
)
from .._actions.verifier import Message, Verifier
from .._coordinator.late_work import learn_decision
from .._databases.connection import is_proxied, link_of
from ._aliases import joins


def publish(
    topic: str,
    body: object,
    *,
    key: str | int | UUID | None = None,
    headers: Mapping[str, str] | None = None,
    using: str = DEFAULT_DB_ALIAS,
) -> str:
    """Adds a message to the enclosing `atomic()` block, and returns its id.

    The body is bytes, text or a JSON value. On MySQL and MariaDB without the proxy, call this
    after the `save()` of the row that the key stands for, or the messages of that key may be
    reordered.
    """
    row = outbox_row(topic, body, key, headers)
    _insert(_connection(using), outbox_insert, row)
    return str(row["message_id"])


def record(message_id: str, subscription: str, *, using: str = DEFAULT_DB_ALIAS) -> bool:
    """Records a message in the enclosing `atomic()` block, and returns whether it is new."""
    row, connection = inbox_row(message_id, subscription), _connection(using)
    if preamble := inbox_preamble(connection.vendor, connection.connection):
        with connection.cursor() as cursor:
            cursor.execute(preamble)
    return _insert(connection, inbox_insert, row) == 1


def receive(
    verifier: Verifier, subscription: str, request: HttpRequest, *, using: str = DEFAULT_DB_ALIAS
) -> Message | None:
    """Verifies a request and records its message. Returns None for a duplicate."""
    message = verifier.message(request.headers, request.body)
    return message if record(message.id, subscription, using=using) else None


def _connection(alias: str) -> BaseDatabaseWrapper:
    connection = connections[alias]
    if not connection.in_atomic_block and connection.get_autocommit():
        raise no_transaction(f"call this inside transaction.atomic(using={alias!r})")
    connection.ensure_connection()
    if (link := link_of(connection.connection)) and link.is_between_transactions():
        learn_decision()
    # An alias for MySQL that does not join is hooked only to guard it.
    can_join = joins(connection) or is_proxied(connection.connection)
    check_joins(connection.connection if can_join else None)
    return connection


def _insert(
    connection: BaseDatabaseWrapper, statement: Callable[[str, str, Row], str], row: Row
) -> int:
    with connection.cursor() as cursor:
        cursor.execute(statement(connection.vendor, "%({})s", row), row)
        return int(cursor.rowcount)
