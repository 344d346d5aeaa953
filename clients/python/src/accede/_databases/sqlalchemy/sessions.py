"""Notices a session's changes that have not reached the database yet."""

import functools
from collections.abc import Iterable
from typing import Any
from weakref import WeakKeyDictionary, WeakSet, ref

from sqlalchemy import Dialect, Transaction, event
from sqlalchemy.orm import (
    InstanceState,
    Session,
    SessionTransaction,
    SessionTransactionOrigin,
    object_mapper,
)
from sqlalchemy.orm.attributes import instance_state

from ..._context.enclosing import LocalWork, note_local_transaction
from ..._context.scope import Scope, current_scope, inherited_scope
from ..._errors import UsageError
from ..after_commit import running_postponed

_KEY = "accede_changes"
_UNFLUSHED = (
    "a session still had changes that were not committed at the end; commit it inside "
    "accede.transaction or the request"
)
_HIDDEN = (
    "the error of a flush was caught inside session.begin(), which then rolled back its writes "
    "without raising; catch it outside session.begin_nested(), or outside the block"
)

_dialects: WeakSet[Dialect] = WeakSet()


def watch_sessions(dialect: Dialect) -> None:
    """Watches all sessions that write through this dialect's engine."""
    _dialects.add(dialect)
    _listen()
    _notice_silent_rollbacks()
    _watch_commits()


def is_hooked(dialect: Dialect) -> bool:
    return dialect in _dialects


class _Changes(LocalWork):
    """A session's transaction, from its first change."""

    def __init__(self, session: Session) -> None:
        # Weak, so that a session that is dropped still returns its connection at once.
        self._session = ref(session)
        self.commits = False
        self.flushed_under: str | None = None
        self.xids: WeakKeyDictionary[InstanceState[Any], str] = WeakKeyDictionary()
        """The global transaction in which each object was changed. It may be flushed by now."""
        super().__init__()

    def has_open_write(self) -> bool:
        return self._session() is not None and self.problem(self.began_in) is not None

    def problem(self, scope: Scope) -> str | None:
        session = self._session()
        if session is None:
            return _UNFLUSHED
        try:
            changed = [*session.new, *session.deleted, *filter(session.is_modified, session.dirty)]
        except Exception:
            # Another thread is changing the session.
            return _UNFLUSHED
        return _UNFLUSHED if _any_is_hooked(session, changed) else None


def _any_is_hooked(session: Session, objects: Iterable[object]) -> bool:
    try:
        binds = (session.get_bind(mapper) for mapper in set(map(object_mapper, objects)))
        return any(bind.dialect in _dialects for bind in binds)
    except Exception:
        # The session chooses its engines in its own way.
        return True


def _is_unflushed(session: Session, state: InstanceState[Any]) -> bool:
    if state.pending or state in session._deleted:
        return True
    return state.persistent and session.is_modified(state.obj())


@functools.cache
def _listen() -> None:
    # No event of a session reports that a loaded object was changed or deleted before the flush.
    state_class: Any = InstanceState
    session_class: Any = Session
    modify, attach = state_class._modified_event, session_class._before_attach

    def modified_event(state: InstanceState[Any], *args: Any, **kwargs: Any) -> None:
        # First, while the object's history shows only the earlier changes.
        if state.session_id and (session := state.session):
            _note_change(session, state)
        modify(state, *args, **kwargs)

    def before_attach(session: Session, state: InstanceState[Any], instance: object) -> Any:
        result = attach(session, state, instance)
        _note_change(session, state)
        return result

    state_class._modified_event, session_class._before_attach = modified_event, before_attach
    event.listen(Session, "after_transaction_create", _after_transaction_create)
    event.listen(Session, "before_flush", _before_flush)
    event.listen(Session, "after_flush", _after_flush)
    event.listen(Session, "after_commit", _after_commit)
    event.listen(Session, "after_transaction_end", _after_transaction_end)


@functools.cache
def _notice_silent_rollbacks() -> None:
    block_class: Any = SessionTransaction
    leave = block_class.__exit__

    @functools.wraps(leave)
    def checked_leave(block: SessionTransaction, kind: object, *error: object) -> Any:
        # After the application's own rollback, the session no longer has this transaction.
        if kind is None and not block.is_active and block.session.get_transaction() is block:
            changes, scope = block.session.info.get(_KEY), current_scope()
            if changes and scope.xid and changes.flushed_under == scope.xid:
                scope.roll_back_only(_HIDDEN)
        return leave(block, kind, *error)

    block_class.__exit__ = checked_leave


@functools.cache
def _watch_commits() -> None:
    for owner in (SessionTransaction, Transaction):
        for name in ("commit", "__exit__"):
            setattr(owner, name, running_postponed(getattr(owner, name)))


def _note_change(session: Session, state: InstanceState[Any]) -> None:
    if _KEY not in session.info:
        session.info[_KEY] = _Changes(session)
    changes, scope = session.info[_KEY], current_scope()
    changes.join(scope)
    if changes.xids.get(state, scope.xid) != scope.xid and not _is_unflushed(session, state):
        del changes.xids[state]
    if scope.xid:
        changes.xids.setdefault(state, scope.xid)


def _after_transaction_create(session: Session, transaction: SessionTransaction) -> None:
    """`session.begin()` takes no connection before its first statement."""
    if transaction.origin is SessionTransactionOrigin.BEGIN:
        note_local_transaction(transaction, lambda it: it.is_active)


def _before_flush(session: Session, context: object, instances: object) -> None:
    """Flushed anywhere else, a transaction's change would survive its rollback."""
    changes = session.info.get(_KEY)
    if not changes or not changes.xids:
        return
    for instance in (*session.new, *session.deleted, *session.dirty):
        state = instance_state(instance)
        xid = changes.xids.get(state)
        is_foreign = xid not in (None, inherited_scope().xid)
        if is_foreign and _is_unflushed(session, state) and _any_is_hooked(session, [instance]):
            raise UsageError(
                f"this session cannot flush outside the global transaction {xid}, in which a "
                f"{type(instance).__name__} was changed; flush or commit the session there, call "
                "session.rollback() if that transaction failed, or use another session"
            )


def _after_flush(session: Session, context: object) -> None:
    """The session still lists the changes that it has just written."""
    changes, scope = session.info.get(_KEY), current_scope()
    if changes and scope.xid and changes.flushed_under != scope.xid and changes.problem(scope):
        changes.flushed_under = scope.xid


def _after_commit(session: Session) -> None:
    if _KEY in session.info and not session.in_nested_transaction():
        session.info[_KEY].commits = True


def _after_transaction_end(session: Session, transaction: SessionTransaction) -> None:
    if transaction.parent is None and (changes := session.info.pop(_KEY, None)):
        if not changes.commits:
            changes.note_failure()
        changes.end(changes.commits)
