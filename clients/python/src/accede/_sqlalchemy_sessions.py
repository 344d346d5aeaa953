"""Notices a session's changes that have not reached the database yet."""

from __future__ import annotations

import functools
from typing import Any
from weakref import WeakSet, ref

from sqlalchemy import Dialect, event
from sqlalchemy.orm import InstanceState, Session, SessionTransaction, object_mapper

from ._context import Scope, current_scope
from ._work import Work

_KEY = "accede_changes"
_UNFLUSHED = (
    "a session still had changes that were not committed at the end; commit it inside "
    "accede.transaction or the request"
)

_dialects: WeakSet[Dialect] = WeakSet()


def watch_sessions(dialect: Dialect) -> None:
    """Watches all sessions that write through this dialect's engine."""
    _dialects.add(dialect)
    _listen()


class _Changes(Work):
    """A session's transaction, from its first change."""

    def __init__(self, session: Session) -> None:
        super().__init__()
        # Weak, so that a session that is dropped still returns its connection at once.
        self._session = ref(session)
        self.commits = False

    def problem(self, scope: Scope) -> str | None:
        session = self._session()
        if session is None:
            return _UNFLUSHED
        try:
            changed = [*session.new, *session.deleted, *filter(session.is_modified, session.dirty)]
            binds = (session.get_bind(mapper) for mapper in set(map(object_mapper, changed)))
            return _UNFLUSHED if any(bind.dialect in _dialects for bind in binds) else None
        except Exception:
            # Another thread is changing the session, or it chooses its engines in its own way.
            return _UNFLUSHED


@functools.cache
def _listen() -> None:
    # No event of a session reports that a loaded object was changed or deleted before the flush.
    state_class: Any = InstanceState
    session_class: Any = Session
    modify, attach = state_class._modified_event, session_class._before_attach

    def modified_event(state: InstanceState[Any], *args: Any, **kwargs: Any) -> None:
        modify(state, *args, **kwargs)
        if state.session_id and (session := state.session):
            _note_change(session)

    def before_attach(session: Session, *args: Any, **kwargs: Any) -> Any:
        result = attach(session, *args, **kwargs)
        _note_change(session)
        return result

    state_class._modified_event, session_class._before_attach = modified_event, before_attach
    event.listen(Session, "after_commit", _after_commit)
    event.listen(Session, "after_transaction_end", _after_transaction_end)


def _note_change(session: Session) -> None:
    if _KEY not in session.info:
        session.info[_KEY] = _Changes(session)
    session.info[_KEY].join(current_scope())


def _after_commit(session: Session) -> None:
    if _KEY in session.info and not session.in_nested_transaction():
        session.info[_KEY].commits = True


def _after_transaction_end(session: Session, transaction: SessionTransaction) -> None:
    if transaction.parent is None and (changes := session.info.pop(_KEY, None)):
        if not changes.commits:
            changes.note_failure()
        changes.end(changes.commits)
