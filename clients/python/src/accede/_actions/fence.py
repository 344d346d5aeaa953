"""The fence row, which makes each of an action's handlers take effect once, and in order."""

from collections.abc import Iterator
from enum import IntEnum

from .._context.scope import tick
from .._context.work import Work
from .._databases.connection import State
from .._databases.sql import MYSQL, Sql, Statement
from .._errors import RefusedError, UsageError

_ROW = "xid = {xid} AND branch_id = {branch}"
_SELECT = f"SELECT status FROM accede_fence WHERE {_ROW} FOR UPDATE"


class _Status(IntEnum):
    TRIED = 0
    CONFIRMED = 1
    CANCELED = 2
    CANCELED_FIRST = 3
    ENTERING = 5
    """Never committed. It tells `run` that the row is its own."""


class Fence:
    """The fence of one execution of a handler."""

    def __init__(self, xid: str, branch: int, name: str, handler: str, confirms: bool) -> None:
        self._row: dict[str, object] = {"xid": int(xid, 16), "branch": branch}
        self._name, self._handler, self._confirms = name, handler, confirms
        self._began = tick()
        self.is_due = False
        """The last pass has told the handler to do its work."""
        self._sql: Sql | None = None
        self._work: Work | None = None

    def statements(self, sql: Sql) -> Iterator[Statement]:
        self.is_due = False
        self._check(sql)
        passes = {"run": self._run, "confirm": self._confirm, "cancel": self._cancel}
        yield from passes[self._handler](sql.dialect in MYSQL)
        self._sql, self._work = sql, sql.link.local if sql.link else None

    def check_committed(self) -> None:
        """A handler that returns has reported its work as done."""
        if not (self.is_due and self._sql):
            return
        if not self._work.has_committed if self._work else self._sql.is_open():
            raise UsageError(
                f"the {self._handler} handler of action {self._name!r} returned without committing "
                "the local transaction of its fence; begin and commit it inside the handler"
            )

    def _check(self, sql: Sql) -> None:
        problem, link = None, sql.link
        if sql.dialect not in ("postgresql", *MYSQL):
            problem = f"is to {sql.dialect}; use PostgreSQL, MariaDB or MySQL"
        elif sql.autocommits:
            problem = (
                "is in autocommit mode, so the fence and your changes would not commit together; "
                "begin a local transaction first"
            )
        elif link and link.local and link.local.began < self._began and link.state() != State.IDLE:
            problem = (
                "is in a local transaction that was open before the handler began; use a session "
                "or a connection of the handler's own"
            )
        if problem:
            raise UsageError(f"cannot fence action {self._name!r}: the connection {problem}")

    def _run(self, is_mysql: bool) -> Iterator[Statement]:
        *_, found = entering = self._enter(_Status.ENTERING, is_mysql)
        yield from entering
        if found.value == _Status.ENTERING:
            yield from self._set(_Status.TRIED if self._confirms else _Status.CONFIRMED, is_mysql)
        elif found.value not in (_Status.TRIED, _Status.CONFIRMED):
            raise RefusedError(f"action {self._name!r} was canceled before it ran")

    def _confirm(self, is_mysql: bool) -> Iterator[Statement]:
        yield (found := Statement(_SELECT, self._row))
        if found.value == _Status.TRIED:
            yield from self._set(_Status.CONFIRMED, is_mysql)
        elif found.value != _Status.CONFIRMED:
            raise RefusedError(
                f"action {self._name!r} has nothing to confirm: its run did not fence or did not "
                "commit, or the database was restored"
            )

    def _cancel(self, is_mysql: bool) -> Iterator[Statement]:
        *_, found = entering = self._enter(_Status.CANCELED_FIRST, is_mysql)
        yield from entering
        if found.value in (_Status.TRIED, _Status.CONFIRMED):
            yield from self._set(_Status.CANCELED, is_mysql)

    def _enter(self, status: _Status, is_mysql: bool) -> list[Statement]:
        """Inserts the row unless it exists, and locks it. The last statement gives its status."""
        insert = (
            "INSERT INTO accede_fence (xid, branch_id, status, resource, created) "
            f"VALUES ({{xid}}, {{branch}}, {status.value}, {{name}}, {_now(is_mysql)}) "
        )
        parameters = {**self._row, "name": self._name}
        if is_mysql:
            insert += "ON DUPLICATE KEY UPDATE status = status"
            return [Statement(insert, parameters), Statement(_SELECT, self._row)]
        insert += "ON CONFLICT (xid, branch_id) DO UPDATE SET status = accede_fence.status"
        return [Statement(f"{insert} RETURNING status", parameters)]

    def _set(self, status: _Status, is_mysql: bool) -> Iterator[Statement]:
        change = f"status = {status.value}, created = {_now(is_mysql)}"
        yield Statement(f"UPDATE accede_fence SET {change} WHERE {_ROW}", self._row)
        self.is_due = True


def _now(is_mysql: bool) -> str:
    return "UTC_TIMESTAMP(6)" if is_mysql else "clock_timestamp()"
