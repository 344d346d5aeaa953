"""Reads SQL, for what neither the proxy nor the driver can say.

MySQL's drivers do not know whether a transaction is open, and a direct connection has no proxy.
"""

import re
from collections.abc import Iterable
from enum import Enum, auto
from string.templatelib import Interpolation
from typing import Any

# Executable comments stay, so a statement that begins with one counts as a write.
_MYSQL_INERT = re.compile(
    r"""'[^'\\]*(?:\\.[^'\\]*)*'|"[^"\\]*(?:\\.[^"\\]*)*"|`[^`]*`"""
    r"|(?:#|--(?=\s|$))[^\n]*|/\*(?!M?!).*?\*/",
    re.DOTALL,
)
# Words are matched so that an E or a $ inside one does not begin a string.
_TOKEN = re.compile(
    r"""[Ee]'(?:[^'\\]|\\.|'')*'|'[^']*'|"[^"]*"|`\w*`|--[^\n\r]*|/\*"""
    r"|(\$(?:[^\W\d]\w*)?\$).*?\1|(?P<code>\w[\w$]*|.)",
    re.DOTALL,
)
_COMMENT_EDGE = re.compile(r"/\*|\*/")
_READS = re.compile(
    r"[\s(]*(SELECT|VALUES|TABLE|WITH|SHOW|DESCRIBE|EXPLAIN|PRAGMA|SET|BEGIN|START|COMMIT|ROLLBACK"
    r"|SAVEPOINT|RELEASE|DECLARE|FETCH|CLOSE|COPY\b.*\bTO\s+STDOUT)\b",
    re.IGNORECASE | re.DOTALL,
)
_LOCKING_CLAUSE = re.compile(r"\bFOR\s+(NO\s+KEY\s+)?UPDATE\b", re.IGNORECASE)
_WRITES = re.compile(r"\b(INSERT|UPDATE|DELETE|MERGE|INTO)\b(?!\s*\()", re.IGNORECASE)
_WRITE = re.compile(r"(INSERT|UPDATE|DELETE|MERGE|TRUNCATE)\b", re.IGNORECASE)
_PARENTHESIS = re.compile(r"(\.\s*)?([\w$?\x80-\U0010ffff]+)\s*\(")
_HARMLESS_BEFORE_PARENTHESIS = re.compile(
    "select|from|join|on|using|where|and|or|not|in|exists|any|all|some|array|row|values|as|by|when"
    "|then|else|case|between|like|ilike|is|distinct|limit|offset|lateral|cast|coalesce|nullif"
    "|greatest|least|now|lower|upper|length|abs|trim|char|varchar|numeric|decimal|timestamp"
)
_BUILT_IN_CALL = re.compile(
    r"\b(pg_catalog\.)?(count|sum|min|max|avg|over|filter|version|database|connection_id"
    r"|current_(setting|schema|database)|pg_\w+)\s*\(",
    re.IGNORECASE,
)
_SAVEPOINT = re.compile(
    r"(?:\A|;)\s*(SAVEPOINT|RELEASE|ROLLBACK)(?:(?<=ROLLBACK)(?:\s+WORK|\s+TRANSACTION)?\s+TO)?"
    r"""(?:\s+SAVEPOINT)?\s+["`]?([^"`\s;]+)""",
    re.IGNORECASE,
)
_COMMIT = re.compile(r"(COMMIT|END)\b", re.IGNORECASE)
_SELECT_WITHOUT_INTO = re.compile(r"\s*SELECT\b(?!.*(\bINTO\b|/\*))", re.IGNORECASE | re.DOTALL)


class Effect(Enum):
    BEGIN = auto()
    """It also commits the open transaction."""
    COMMIT = auto()
    ROLLBACK = auto()
    LEAVE_SAVEPOINT = auto()
    NONE = auto()
    """It touches no table, so it begins no transaction."""
    READ = auto()
    UNGUARDABLE_READ = auto()
    """It may also commit, or lift read-only mode."""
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
    r"(SHOW|SET(?!\s+PASSWORD\b))\b.*\(": [Effect.READ],
    r"(SHOW|USE|SET(?!\s+(PASSWORD|DEFAULT\s+ROLE)\b))\b": [Effect.NONE],
    r"(CREATE|ALTER|DROP|RENAME|TRUNCATE)\b(?!.*\b(TEMPORARY|PREPARE)\b)": [Effect.DEFINE],
}
_RULES = [
    (re.compile(rf"\s*(?:{pattern})", re.IGNORECASE | re.DOTALL), effects)
    for pattern, effects in _PATTERNS.items()
]
_MODE = re.compile(r"\b(autocommit|(tx|transaction)_read_only)\b", re.IGNORECASE)
# MariaDB's way to change variables for one statement.
_PREFIX = re.compile(r"\A\s*SET\s+STATEMENT\b.*?\bFOR\b", re.IGNORECASE | re.DOTALL)


def statements_of(statement: object) -> list[str]:
    """Splits a text by PostgreSQL's rules, without comments and strings. A quoted name is `?`."""
    text, at, code = _outline(statement), 0, []
    while token := _TOKEN.match(text, at):
        code.append(token["code"] or ("?" if token[0][0] == '"' else " "))
        at = _end_of_comment(text, at) if token[0] == "/*" else token.end()
    return [part.strip() for part in "".join(code).split(";") if part.strip()]


def only_reads(statement: object) -> bool:
    """For a database that is not hooked, where only what is known to read can be allowed."""
    parts = [_LOCKING_CLAUSE.sub(" ", part) for part in statements_of(statement)]
    return all(_READS.match(part) and not _WRITES.search(part) for part in parts)


def begins_with_write(statement: object) -> bool:
    return any(map(_WRITE.match, statements_of(statement)))


def may_write(statement: object) -> bool:
    """Unlike `only_reads`, this expects a write in any function of the application."""
    parts = (_BUILT_IN_CALL.sub("coalesce(", part) for part in statements_of(statement))
    return not only_reads(statement) or any(map(_calls_own_function, parts))


def commits(statement: object) -> bool:
    return any(map(_COMMIT.match, statements_of(statement)))


def savepoint_commands(statement: object) -> list[tuple[str, str]]:
    """Pairs of `savepoint`, `release` or `rollback`, and the savepoint's name."""
    return _SAVEPOINT.findall(_outline(statement).lower())


def is_one_select(statement: object) -> bool:
    return [part[:6].upper() for part in statements_of(statement)] == ["SELECT"]


def is_plain_select(code: str) -> bool:
    """Whether one of `statements_of` is a SELECT that names no function of the application."""
    return bool(_SELECT_WITHOUT_INTO.match(code)) and not _calls_own_function(code)


def _calls_own_function(code: str) -> bool:
    return any(
        qualifier or not _HARMLESS_BEFORE_PARENTHESIS.fullmatch(word.lower())
        for qualifier, word in _PARENTHESIS.findall(code)
    )


def has_only_plain_selects(text: object) -> bool:
    """For MySQL, where a name may be quoted in two ways."""
    code = _MYSQL_INERT.sub(lambda it: "?" if it[0][0] in '"`' else " ", _outline(text))
    return all(map(is_plain_select, filter(str.strip, code.split(";"))))


def effects_of(text: object) -> list[Effect]:
    """Of each statement in a text for MySQL. What is not known counts as a write."""
    if isinstance(text, (bytes, bytearray)):
        text = text.decode("latin-1")
    if not isinstance(text, str):
        return [Effect.WRITE]
    statements = filter(str.strip, _MYSQL_INERT.sub(" ", text).split(";"))
    return [effect for it in statements for effect in _effects_of_one(it, text)]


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


def _effects_of_one(statement: str, text: str) -> list[Effect]:
    plain = _PREFIX.sub("", statement)
    found = next((effects for rule, effects in _RULES if rule.match(plain)), [Effect.WRITE])
    # Only the text still has a quoted name.
    sets_mode = statement.lstrip()[:3].upper() == "SET" and _MODE.search(text)
    return (
        [Effect.UNGUARDABLE_READ] if sets_mode and found[0] in (Effect.READ, Effect.LOCK) else found
    )


def _outline(statement: Any) -> str:
    """The text, without the names and values in psycopg's composed SQL, which need a connection."""
    if isinstance(statement, str):
        return statement
    if isinstance(statement, (bytes, bytearray)):
        return statement.decode("latin-1")
    if isinstance(statement, Interpolation):
        # In a template string, psycopg inserts SQL only for this format.
        return _outline(statement.value) if statement.format_spec == "q" else "?"
    if isinstance(statement, Iterable) and not hasattr(statement, "read"):
        return "".join(map(_outline, statement))
    # By name, because psycopg and psycopg2 each have such a class, and both are optional.
    return str(statement.as_string(None)) if type(statement).__name__ == "SQL" else "?"


def _end_of_comment(text: str, start: int) -> int:
    depth = 0
    for edge in _COMMENT_EDGE.finditer(text, start):
        depth += 1 if edge[0] == "/*" else -1
        if depth == 0:
            return edge.end()
    # Other databases do not nest comments, so the rest may be code.
    return start + 2
