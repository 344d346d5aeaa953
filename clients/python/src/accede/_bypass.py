"""Notices a connection to the database itself, where writes under an XID would be permanent."""

from __future__ import annotations

import re

# Other statements are not checked. The check takes a snapshot, which must not come before SET
# TRANSACTION, and a direct connection that only reads does no harm.
_WRITE = re.compile(
    r"(\s|--[^\n]*\n|/\*([^*]|\*(?!/))*\*/)*"
    r"(INSERT|UPDATE|DELETE|MERGE|WITH\b.*\b(INSERT\s+INTO|DELETE\s+FROM|SET))\b",
    re.IGNORECASE | re.DOTALL,
)


def is_write(statement: object) -> bool:
    if isinstance(statement, bytes):
        statement = statement.decode("latin-1")
    return isinstance(statement, str) and _WRITE.match(statement) is not None


def check(xid: str) -> str:
    """The proxy passes an XID to the server only for the capture, which has its own check."""
    return (
        f"DO $$ BEGIN IF current_setting('accede.xid', true) = '{xid}' "
        "AND to_regnamespace('accede_capture') IS NULL THEN RAISE feature_not_supported USING "
        "MESSAGE = 'accede: a write on this connection would not be part of the global "
        "transaction; connect to accede proxy instead of the database, or write in accede.local'; "
        "END IF; END $$"
    )
