"""Refuses writes under an XID to a database that cannot join, since no rollback would undo them."""

from sqlalchemy import Connection, Engine, event
from sqlalchemy.exc import NotSupportedError
from sqlalchemy.util import await_only

from ..._context.scope import current_xid
from ..._coordinator.late_work import learn_decision, learn_decision_async
from ..sql_text import only_reads


def refuse_writes(engine: Engine) -> None:
    if not event.contains(engine, "begin", _before_begin):
        event.listen(engine, "begin", _before_begin)
        event.listen(engine, "before_cursor_execute", _before_statement)


def _before_begin(connection: Connection) -> None:
    if current_xid():
        await_only(learn_decision_async()) if connection.dialect.is_async else learn_decision()


def _before_statement(connection: Connection, cursor: object, statement: str, *_: object) -> None:
    if (xid := current_xid()) and not only_reads(statement):
        error = connection.dialect.loaded_dbapi.NotSupportedError(
            f"an engine for {connection.dialect.name} cannot join the global transaction {xid}, so "
            "this statement would survive a rollback; use PostgreSQL or MySQL through accede "
            "proxy, or write in accede.local or accede.after_commit"
        )
        raise NotSupportedError(statement, None, error)
