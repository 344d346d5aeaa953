"""Publishes and receives messages in SQLAlchemy's transactions."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Union
from uuid import UUID
from weakref import WeakKeyDictionary

from sqlalchemy import Connection, bindparam, event, text
from sqlalchemy.orm import Session, scoped_session
from sqlalchemy.util import await_only

from .._context.scope import current_xid
from .._coordinator.late_work import learn_decision, learn_decision_async
from .._databases.connection import link_of
from .._databases.sql import MYSQL
from .._databases.sqlalchemy.sql import autocommits
from .messages import (
    Row,
    check_joins,
    inbox_insert,
    inbox_preamble,
    inbox_row,
    no_transaction,
    outbox_insert,
    outbox_row,
)
from .verifier import Headers, Message, Verifier

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncConnection, AsyncSession

_Local = Union[Session, "scoped_session[Any]", Connection]


def publish(
    local: _Local,
    topic: str,
    body: object,
    *,
    key: str | int | UUID | None = None,
    headers: Mapping[str, str] | None = None,
) -> str:
    """Flushes a session, adds a message to its transaction, and returns the message's id.

    The body is bytes, text or a JSON value.
    """
    row = outbox_row(topic, body, key, headers)
    session = local() if isinstance(local, scoped_session) else local
    connection = _connection(session)
    if isinstance(session, Session):
        session.flush()
    result = _insert(connection, row)
    # Under an XID, the proxy does not let a message be deleted.
    is_movable = connection.dialect.name in MYSQL and not current_xid()
    if isinstance(session, Session) and key is not None and is_movable:
        _published_in(session).rows[result.lastrowid] = row
    return str(row["message_id"])


def record(local: _Local, message_id: str, subscription: str) -> bool:
    """Records a message in the handler's transaction, and returns whether it is new."""
    row = inbox_row(message_id, subscription)
    connection = _connection(local)
    if preamble := inbox_preamble(connection.dialect.name, connection.connection.driver_connection):
        connection.exec_driver_sql(preamble)
    statement = text(inbox_insert(connection.dialect.name, ":{}", row))
    return connection.execute(statement, row).rowcount == 1


def receive(
    local: _Local, verifier: Verifier, subscription: str, headers: Headers, body: bytes
) -> Message | None:
    """Verifies a request and records its message. Returns None for a duplicate."""
    message = verifier.message(headers, body)
    return message if record(local, message.id, subscription) else None


async def publish_async(
    local: AsyncSession | AsyncConnection,
    topic: str,
    body: object,
    *,
    key: str | int | UUID | None = None,
    headers: Mapping[str, str] | None = None,
) -> str:
    """Like `publish`, for asyncio."""
    return await local.run_sync(publish, topic, body, key=key, headers=headers)


async def record_async(
    local: AsyncSession | AsyncConnection, message_id: str, subscription: str
) -> bool:
    """Like `record`, for asyncio."""
    return await local.run_sync(record, message_id, subscription)


async def receive_async(
    local: AsyncSession | AsyncConnection,
    verifier: Verifier,
    subscription: str,
    headers: Headers,
    body: bytes,
) -> Message | None:
    """Like `receive`, for asyncio."""
    return await local.run_sync(receive, verifier, subscription, headers, body)


def _insert(connection: Connection, row: Row) -> Any:
    return connection.execute(text(outbox_insert(connection.dialect.name, ":{}", row)), row)


def _connection(local: _Local) -> Connection:
    if not isinstance(local, (Session, scoped_session, Connection)):
        raise TypeError(
            f"expected a Session or a Connection, not {type(local).__name__}; "
            "with asyncio, use the function whose name ends in _async"
        )
    connection = local if isinstance(local, Connection) else local.connection()
    # The next statement would begin it anyway, and on SQLite a listener may send the BEGIN.
    if not connection.in_transaction():
        connection.begin()
    if autocommits(connection):
        raise no_transaction("use an isolation level other than AUTOCOMMIT")
    driver = connection.connection.driver_connection
    if (link := link_of(driver)) is None or link.is_between_transactions():
        if connection.dialect.is_async:
            await_only(learn_decision_async())
        else:
            learn_decision()
    check_joins(driver)
    return connection


@dataclass
class _Published:
    """The messages with a key that one transaction has written on MySQL, by their row ids."""

    rows: dict[int, Row] = field(default_factory=dict)
    precede_a_flush: bool = False


_published: WeakKeyDictionary[Any, _Published] = WeakKeyDictionary()
_STILL_THERE = text("SELECT id FROM accede_outbox WHERE id IN :ids ORDER BY id").bindparams(
    bindparam("ids", expanding=True)
)


def _published_in(session: Session) -> _Published:
    if "accede_listens" not in session.info:
        session.info["accede_listens"] = True
        event.listen(session, "after_flush", _after_flush)
        event.listen(session, "before_commit", _move_behind_changes)
    return _published.setdefault(session.get_transaction(), _Published())


def _after_flush(session: Session, context: object) -> None:
    if published := _published.get(session.get_transaction()):
        published.precede_a_flush = True


def _move_behind_changes(session: Session) -> None:
    """Gives the messages new row ids if an object has changed since they were written.

    On MySQL, ids follow the commit order only if they are drawn after the entity's row is locked.
    Delaying the first INSERT instead would lose the message if the connection commits without the
    session, and would ignore savepoints.
    """
    published = _published.get(session.get_transaction())
    if not published or session.in_nested_transaction():
        return
    session.flush()
    if published.precede_a_flush:
        connection = session.connection()
        # A savepoint may have taken some back, and deleting a missing row would lock the gap.
        for id_ in connection.scalars(_STILL_THERE, {"ids": list(published.rows)}).all():
            connection.execute(text("DELETE FROM accede_outbox WHERE id = :id"), {"id": id_})
            _insert(connection, published.rows[id_])
