"""Tells from MySQL's statements what they do to a local transaction.

PostgreSQL can be asked whether a transaction has written. MySQL cannot, without the privilege
PROCESS, and its drivers do not even know whether one is open.
"""

from __future__ import annotations

import re
from enum import Enum, auto

# Executable comments stay, so a statement that begins with one counts as a write.
_INERT = re.compile(
    r"""'[^'\\]*(?:\\.[^'\\]*)*'|"[^"\\]*(?:\\.[^"\\]*)*"|`[^`]*`"""
    r"|(?:#|--(?=\s|$))[^\n]*|/\*(?!M?!).*?\*/",
    re.DOTALL,
)


class Effect(Enum):
    BEGIN = auto()
    """It also commits the open transaction."""
    COMMIT = auto()
    ROLLBACK = auto()
    LEAVE_SAVEPOINT = auto()
    NONE = auto()
    """It touches no table, so it begins no transaction."""
    READ = auto()
    LOCK = auto()
    WRITE = auto()
    DEFINE = auto()
    """It changes the schema, and commits the open transaction."""


_LOCKING = r"\b(FOR\s+(UPDATE|SHARE)|LOCK\s+IN\s+SHARE\s+MODE)\b"
_QUERY = r"[\s(]*(SELECT|WITH|VALUES|TABLE)\b"
_PATTERNS = {
    r"BEGIN(\s+WORK)?\s*$|START\s+TRANSACTION\b|COMMIT\b.*\bAND\s+CHAIN\b": [Effect.BEGIN],
    r"ROLLBACK(\s+WORK)?\s+TO\b|RELEASE\s+SAVEPOINT\b": [Effect.LEAVE_SAVEPOINT],
    r"ROLLBACK\b.*\bAND\s+CHAIN\b": [Effect.ROLLBACK, Effect.BEGIN],
    r"COMMIT\b": [Effect.COMMIT],
    r"ROLLBACK\b": [Effect.ROLLBACK],
    r"WITH\b.*\)\s*(UPDATE|DELETE)\b": [Effect.WRITE],
    rf"{_QUERY}.*{_LOCKING}": [Effect.LOCK],
    rf"{_QUERY}|SAVEPOINT\b": [Effect.READ],
    r"(EXPLAIN|DESCRIBE|DESC)\b(?!\s+ANALYZE\b.*\b(UPDATE|DELETE)\b)": [Effect.READ],
    r"(SHOW|USE|SET(?!\s+(PASSWORD|DEFAULT\s+ROLE)\b))\b": [Effect.NONE],
    r"(CREATE|ALTER|DROP|RENAME|TRUNCATE)\b(?!.*\b(TEMPORARY|PREPARE)\b)": [Effect.DEFINE],
}
_RULES = [
    (re.compile(rf"\s*(?:{pattern})", re.IGNORECASE | re.DOTALL), effects)
    for pattern, effects in _PATTERNS.items()
]
# MariaDB's way to change variables for one statement.
_PREFIX = re.compile(r"\A\s*SET\s+STATEMENT\b.*?\bFOR\b", re.IGNORECASE | re.DOTALL)


def effects_of(text: object) -> list[Effect]:
    """In order, because a text may have several statements. What is not known counts as a write."""
    if isinstance(text, (bytes, bytearray)):
        text = text.decode("latin-1")
    if not isinstance(text, str):
        return [Effect.WRITE]
    statements = filter(str.strip, _INERT.sub(" ", text).split(";"))
    return [effect for it in statements for effect in _effects_of_one(_PREFIX.sub("", it))]


def writes(effects: list[Effect]) -> bool:
    return Effect.WRITE in effects or Effect.DEFINE in effects


def count_until_commit(effects: list[Effect], is_automatic: bool, has_begun: bool) -> int | None:
    """How many statements of a text have run once one of its writes has committed, if any does."""
    has_written = False
    for count, effect in enumerate(effects, 1):
        has_written = writes([effect]) or (has_written and effect is not Effect.ROLLBACK)
        ends = effect in (Effect.BEGIN, Effect.COMMIT, Effect.ROLLBACK, Effect.DEFINE)
        if has_written and (ends or (is_automatic and not has_begun)):
            return count
        if ends:
            has_begun = effect is Effect.BEGIN
    return None


def _effects_of_one(statement: str) -> list[Effect]:
    return next((effects for rule, effects in _RULES if rule.match(statement)), [Effect.WRITE])
