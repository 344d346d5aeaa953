"""Guards a connection to the database itself, where writes under an XID would be permanent."""

import re
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import Any

from .._context.scope import current_scope
from .connection import Link
from .errors import sqlstate
from .sql_text import (
    Effect,
    begins_with_write,
    has_only_plain_selects,
    is_plain_select,
    statements_of,
    writes,
)

_PROBLEM = (
    "accede: a statement on this connection is not part of the global transaction; connect to "
    "accede proxy instead of the database (or upgrade the proxy), or run it in accede.local"
)

_FLAGS = re.IGNORECASE | re.DOTALL
_BOUNDARY = r"(BEGIN|START|COMMIT|END|ROLLBACK|ABORT|SAVEPOINT|RELEASE)\b"
_CONTROL = re.compile(rf"{_BOUNDARY}|(SET|RESET|SHOW)\b", _FLAGS)
# A quoted name has become a question mark, and could be transaction_read_only.
_LIFTS_GUARD = re.compile(
    rf"{_BOUNDARY}|PREPARE\s+TRANSACTION\b"
    r"|(RE)?SET\b(.*(READ\s+WRITE|read_only)|(\s+(LOCAL|SESSION))?\s*\?)",
    _FLAGS,
)
# This creates a table even in a read-only transaction.
_EXPLAINED_CREATE = re.compile(r"EXPLAIN\b.*\bANALY[SZ]E\b.*\b(CREATE|INTO|EXECUTE)\b", _FLAGS)
_RUNS_AT_COMMIT = re.compile(r"DECLARE\b.*?\bWITH\s+HOLD\b(\s+FOR\b)?", _FLAGS)

_MYSQL_READ_ONLY = (
    "SHOW VARIABLES WHERE Variable_name IN ('read_only', 'transaction_read_only', 'tx_read_only') "
    "AND Value <> 'OFF'"
)
_MYSQL_WRITE_COUNTS = (
    "SHOW SESSION STATUS WHERE Variable_name REGEXP '^Com_(insert|update|delete|replace)'"
)


def refusal(link: Link) -> Exception:
    scope = current_scope()
    # As the proxy does after a failed write, in case the error is caught.
    if scope.xid and not scope.is_finished:
        scope.roll_back_only(_PROBLEM)
    return link.unsupported(_PROBLEM)


def guard_for(link: Link, statement: object, can_guard: bool = True) -> Guard | None:
    """For a statement that is about to be sent to PostgreSQL. Raises if it must not be."""
    if not (link.is_direct and current_scope().xid):
        return None
    parts, is_nested = statements_of(statement), not link.autocommits()
    # A standby may have been promoted since its last result.
    if link.is_standby and not begins_with_write(statement):
        return None
    if parts and all(map(_CONTROL.match, parts)):
        return None
    is_plain = len(parts) == 1 and is_plain_select(parts[0])
    escapes = any(_escapes_guard(part, is_nested) for part in parts)
    if escapes or not link.is_read_only or not (can_guard or is_plain):
        raise refusal(link)
    return Guard(link, is_nested) if can_guard else None


def _escapes_guard(code: str, is_nested: bool) -> bool:
    if is_nested and (declaration := _RUNS_AT_COMMIT.match(code)):
        return not is_plain_select(code[declaration.end() :])
    return bool(_EXPLAINED_CREATE.match(code) or _LIFTS_GUARD.match(code))


class Guard:
    """Makes PostgreSQL itself refuse the writes of one statement, which its text may not show."""

    def __init__(self, link: Link, is_nested: bool) -> None:
        self._link, self._is_nested = link, is_nested

    def opening(self) -> list[str]:
        if self._is_nested:
            return ["SAVEPOINT accede_read", "SET LOCAL transaction_read_only = on"]
        return ["BEGIN READ ONLY"]

    def closing(self) -> str:
        return "RELEASE accede_read" if self._is_nested else "COMMIT"

    def closing_after(self, error: BaseException) -> Iterator[str]:
        """Yields statements whose own errors do not matter, and then raises for a write."""
        was_write = sqlstate(error) == "25006"
        # After any other error, the local transaction stays failed, as it would without a guard.
        if self._is_nested and was_write:
            yield "ROLLBACK TO accede_read"
        yield self.closing() if self._is_nested else "ROLLBACK"
        if was_write:
            raise refusal(self._link) from error


class MySqlGuard:
    """The same for MySQL, which cannot make a part of a transaction read-only.

    There the session's counters show a write, which is rolled back before anything can commit it.
    The guard ends only at the connection's next other call, because rows may be unread until then.
    """

    def __init__(self, link: Link, send: Callable[[str], Awaitable[Sequence[Any]]]) -> None:
        self._link, self._send = link, send
        self._is_read_only: bool | None = None
        self._counts: Sequence[Any] | None = None
        self._has_set_read_only = False

    async def before(self, effects: list[Effect], text: object) -> None:
        is_guarded = current_scope().xid is not None
        if is_guarded and (writes(effects) or Effect.UNGUARDABLE_READ in effects):
            raise refusal(self._link)
        if is_guarded and (Effect.READ in effects or Effect.LOCK in effects):
            await self._open(effects, text)
        else:
            await self._close(effects)

    async def _open(self, effects: list[Effect], text: object) -> None:
        # Read-only mode covers only one statement, and refuses its locks.
        is_plain = effects != [Effect.READ] and has_only_plain_selects(text)
        if len(effects) > 1 and not is_plain:
            raise refusal(self._link)
        if self._is_read_only is None:
            self._is_read_only = bool(await self._send(_MYSQL_READ_ONLY))
        if not self._is_read_only:
            raise refusal(self._link)
        if self._link.autocommits() and is_plain:
            await self._close(effects)
        elif self._link.autocommits():
            await self._send("SET TRANSACTION READ ONLY")
            self._has_set_read_only = True
        elif self._counts is None:
            self._counts = await self._send(_MYSQL_WRITE_COUNTS)

    async def _close(self, effects: list[Effect]) -> None:
        if self._has_set_read_only:
            # A query without a table leaves that setting for the next transaction.
            await self._send("COMMIT AND NO CHAIN")
            self._has_set_read_only = False
        must_check = self._counts is not None and effects != [Effect.ROLLBACK]
        if must_check and await self._send(_MYSQL_WRITE_COUNTS) != self._counts:
            if effects == [Effect.COMMIT]:
                await self._send("ROLLBACK")
                self._counts = None
            else:
                # The counts stay, so the rest of the local transaction is refused too.
                await self._send("ROLLBACK AND CHAIN")
            raise refusal(self._link)
        self._counts = None
