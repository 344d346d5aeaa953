"""The text form of an XID."""

import re

from .._errors import InvalidXidError

_HEX = re.compile("[0-9a-fA-F]{16}")
_SEATA = re.compile(r"0\.0\.0\.0:0:([1-9][0-9]{0,18})")


def parse_xid(text: str) -> str:
    """Returns the XID as 16 lowercase hex digits, which are safe in SQL and in headers."""
    number = 0
    if _HEX.fullmatch(text):
        number = int(text, 16)
    elif seata := _SEATA.fullmatch(text):
        number = int(seata[1])
    if not 0 < number < 2**63:
        raise InvalidXidError(
            f"{text[:40]!a} is not a transaction id: expected 16 hex digits, "
            "for example 000c1f40a2e00001"
        )
    return f"{number:016x}"
