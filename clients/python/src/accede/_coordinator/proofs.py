"""The proofs of XIDs: keyed hashes, which an outsider cannot guess as it can an XID."""

import base64
import hmac
import threading

# A process usually has one coordinator, but a test suite may start many.
_MAX_KEYS = 8

_keys: tuple[bytes, ...] = ()
_learning = threading.Lock()


def learn_key(text: str) -> None:
    """Takes the field `proof_key` of a coordinator's response."""
    global _keys
    key = base64.b64decode(text)
    if key and _keys[:1] != (key,):
        with _learning:
            _keys = (key, *(it for it in _keys if it != key))[:_MAX_KEYS]


def proofs_of(xid: str) -> list[str]:
    """Returns a proof for each coordinator whose key this process has."""
    return [hmac.digest(key, xid.encode(), "sha256")[:16].hex() for key in _keys]


def is_proved(xid: str, given: list[str]) -> bool:
    return any(
        hmac.compare_digest(own, other)
        for own in proofs_of(xid)
        for other in given
        if other.isascii()
    )
