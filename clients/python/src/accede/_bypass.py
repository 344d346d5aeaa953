"""Notices a connection to the database itself, where writes under an XID would be permanent."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any

# Other statements are not checked. The check takes a snapshot, which must not come before SET
# TRANSACTION, and a direct connection that only reads does no harm.
_WRITE = re.compile(
    r"(\s|--[^\n]*\n|/\*([^*]|\*(?!/))*\*/)*"
    r"((COPY\s*\(\s*)?(INSERT|UPDATE|DELETE|MERGE|WITH\b.*\b(INSERT\s+INTO|DELETE\s+FROM|SET))"
    r"|TRUNCATE|CALL|DO|COPY\b(?!.*\bTO\s+STDOUT\b))\b",
    re.IGNORECASE | re.DOTALL,
)


def is_write(statement: object) -> bool:
    return _WRITE.match(_outline(statement)) is not None


def _outline(statement: Any) -> str:
    """The text, without the names and values in psycopg's composed SQL, which need a connection."""
    if isinstance(statement, str):
        return statement
    if isinstance(statement, bytes):
        return statement.decode("latin-1")
    if isinstance(statement, Iterable):
        return "".join(map(_outline, statement))
    # By name, because psycopg and psycopg2 each have such a class, and both are optional.
    return str(statement.as_string(None)) if type(statement).__name__ == "SQL" else "?"


def check(xid: str) -> str:
    """The proxy passes an XID to the server only for the capture, which has its own check."""
    return (
        f"DO $$ BEGIN IF current_setting('accede.xid', true) = '{xid}' "
        "AND to_regnamespace('accede_capture') IS NULL THEN RAISE feature_not_supported USING "
        "MESSAGE = 'accede: a write on this connection would not be part of the global "
        "transaction; connect to accede proxy instead of the database, or write in accede.local'; "
        "END IF; END $$"
    )
