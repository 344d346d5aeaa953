"""The rows and statements for the outbox and the inbox, which the ORM integrations share."""

import json
import uuid
from collections.abc import Mapping
from typing import Any

from .._context.scope import current_scope
from .._databases.connection import link_of
from .._databases.sql import MYSQL
from .._errors import MessageError

Row = dict[str, Any]

_MAX_NAME_BYTES = 128
_MAX_KEY_BYTES = 1024
_MAX_HEADER_BYTES = 16 * 1024
_MAX_BODY_BYTES = 64 * 1024


def outbox_row(
    topic: str, body: object, key: str | int | uuid.UUID | None, headers: Mapping[str, str] | None
) -> Row:
    """Checks the message first, because a row that cannot be sent blocks the rest of its key."""
    _check_name("topic", topic)
    ordering_key = None if key is None else str(key)
    if ordering_key is not None:
        _check_text("key", ordering_key, _MAX_KEY_BYTES, "use an id or a hash")

    fields = dict(headers or {})
    if not all(isinstance(part, str) for field in fields.items() for part in field):
        raise MessageError("a header's name or value is not a string; convert it with str()")
    if isinstance(body, (bytes, bytearray, memoryview)):
        content = bytes(body)
    elif isinstance(body, str):
        content = _utf8("body", body)
    else:
        content = _utf8("body", _json(body))
        if not any(name.lower() == "content-type" for name in fields):
            fields["content-type"] = "application/json"
    _check_size("body", content, _MAX_BODY_BYTES, "store the data elsewhere and send its id")
    encoded = _json(fields) if fields else None
    if encoded:
        _check_text("JSON of the headers", encoded, _MAX_HEADER_BYTES, "move data to the body")
    return {
        "message_id": str(uuid.uuid4()),
        "topic": topic,
        "ordering_key": ordering_key,
        "headers": encoded,
        "body": content,
    }


def inbox_row(message_id: str, subscription: str) -> Row:
    # MySQL's INSERT IGNORE would truncate a bad value instead of refusing it.
    _check_name("subscription name", subscription)
    try:
        return {"message_id": str(uuid.UUID(message_id)), "subscription": subscription}
    except ValueError:
        raise MessageError("the message id is not a UUID; pass the id of a Message") from None


def outbox_insert(dialect: str, placeholder: str, row: Row) -> str:
    """`placeholder` is the driver's notation for a named parameter, with {} for the name."""
    return f"INSERT INTO accede_outbox {_values(dialect, placeholder, row)}"


def inbox_insert(dialect: str, placeholder: str, row: Row) -> str:
    values = _values(dialect, placeholder, row)
    if dialect in MYSQL:
        return f"INSERT IGNORE INTO accede_inbox {values}"
    return f"INSERT INTO accede_inbox {values} ON CONFLICT DO NOTHING"


def check_joins(driver: object) -> None:
    """Refuses a connection on which a message's row would not be part of the global transaction."""
    scope = current_scope()
    if scope.xid is None:
        return
    if scope.is_finished:
        raise MessageError(scope.note_refusal("publish or receive a message"))
    # A hooked connection sends every statement under its caller's XID.
    if not link_of(driver):
        raise MessageError(
            f"this connection cannot join the global transaction {scope.xid}, so the message would "
            "not follow its decision; use a hooked connection to accede proxy, or accede.local"
        )


def inbox_preamble(dialect: str, driver: object) -> str | None:
    """Lets a handler outside a global transaction write without a mark.

    Returns the statement that this takes, if any.
    """
    scope, link = current_scope(), link_of(driver)
    if scope.xid or (link and link.setting(scope) == "local"):
        return None
    if link:
        link.allow_plain_writes()
    return "SET LOCAL accede.xid = ''" if dialect == "postgresql" else None


def no_transaction(remedy: str) -> MessageError:
    return MessageError(
        "the connection is not in a transaction, so the message and your changes would not "
        f"commit together; {remedy}"
    )


def _values(dialect: str, placeholder: str, row: Row) -> str:
    values = {column: placeholder.format(column) for column in row}
    if dialect == "postgresql":
        values["message_id"] = f"CAST({values['message_id']} AS uuid)"
    return f"({', '.join(values)}) VALUES ({', '.join(values.values())})"


def _json(value: object) -> str:
    try:
        return json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":"))
    except (TypeError, ValueError) as error:
        raise MessageError(f"the body is not a JSON value: {error}; encode it yourself") from error


def _utf8(what: str, text: str) -> bytes:
    try:
        return text.encode()
    except UnicodeEncodeError:
        raise MessageError(f"the {what} has a lone surrogate; pass valid Unicode") from None


def _check_name(what: str, name: str) -> None:
    if not isinstance(name, str) or not name:
        raise MessageError(f"the {what} is empty or not a string; pass a name like 'order.placed'")
    _check_text(what, name, _MAX_NAME_BYTES, "shorten it")


def _check_text(what: str, text: str, limit: int, remedy: str) -> None:
    if "\0" in text:
        raise MessageError(f"the {what} has a NUL, which PostgreSQL cannot store; remove it")
    _check_size(what, _utf8(what, text), limit, remedy)


def _check_size(what: str, content: bytes, limit: int, remedy: str) -> None:
    if len(content) > limit:
        raise MessageError(f"the {what} has {len(content)} bytes, over the limit {limit}; {remedy}")
