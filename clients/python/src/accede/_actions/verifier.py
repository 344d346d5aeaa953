"""Checks the coordinator's signatures, which follow the Standard Webhooks specification."""

import base64
import hmac
import json
import re
import time
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, Protocol
from urllib.parse import unquote

from .._errors import VerificationError

_TOLERANCE_SECONDS = 300
_MIN_SECRET_BYTES = 24
_UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
# No dot: it separates the signed parts, which could otherwise be split differently.
_ID = re.compile(r"[!-\-/-~]+")
_TIMESTAMP = re.compile(r"[0-9]{1,15}")


class Headers(Protocol):
    """A dictionary, or the request headers of any web framework."""

    def items(self) -> Iterable[tuple[str, str]]: ...


@dataclass(frozen=True)
class Message:
    """A received message. The signature covers only `id` and `body`."""

    id: str
    topic: str
    key: str | None
    headers: dict[str, str]
    """The sender's headers."""
    body: bytes

    def json(self) -> Any:
        return json.loads(self.body)


class Verifier:
    """Accepts requests that are signed with any of the secrets. Pass two during a rotation."""

    def __init__(self, secrets: str | Iterable[str]) -> None:
        listed = [secrets] if isinstance(secrets, str) else secrets or ()
        self._keys = [_key(secret, number) for number, secret in enumerate(listed, 1)]
        if not self._keys:
            raise ValueError("no secret was given; pass one from the callback credentials file")

    def verify(self, headers: Headers, body: bytes) -> str:
        """Returns the `webhook-id` of a message, saga step or check-back.

        Raises VerificationError unless the request was signed within five minutes of now.
        """
        if not isinstance(body, (bytes, bytearray, memoryview)):
            raise TypeError(
                f"the body is a {type(body).__name__}, but the signature covers the raw bytes; "
                "pass request.body in Django, request.get_data() in Flask, "
                "or await request.body() in FastAPI"
            )
        found = _lowercase(headers)
        id_ = _required(found, "webhook-id")
        timestamp = _required(found, "webhook-timestamp")
        offered = _required(found, "webhook-signature").encode(errors="replace").split()
        if not _ID.fullmatch(id_) or not _TIMESTAMP.fullmatch(timestamp):
            raise VerificationError("the header webhook-id or webhook-timestamp is malformed")
        if abs(time.time() - int(timestamp)) > _TOLERANCE_SECONDS:
            raise VerificationError(
                "the request's timestamp is more than 5 minutes from now; "
                "unless it is a replay, synchronize the clocks"
            )
        signed = f"{id_}.{timestamp}.".encode() + bytes(body)
        for expected in self._signatures(signed):
            if any(hmac.compare_digest(expected, signature) for signature in offered):
                return id_
        raise VerificationError(
            "no signature of the request matches; check that the secret is the coordinator's "
            "for this URL, and that the body is unchanged"
        )

    def message(self, headers: Headers, body: bytes) -> Message:
        """Verifies a request and returns its message, which may be a duplicate."""
        id_ = self.verify(headers, body)
        if not _UUID.fullmatch(id_):
            raise VerificationError(
                f"the request {id_} is not a message; give saga steps and check-backs their own URL"
            )
        found = _lowercase(headers)
        try:
            topic = unquote(_required(found, "ce-type"), errors="strict")
            key = found.get("ce-partitionkey")
            key = key and unquote(key, errors="strict")
            sent = json.loads(unquote(found.get("ce-accedeheaders", "{}"), errors="strict"))
        except ValueError, RecursionError:
            raise VerificationError("a ce- header of the request is malformed") from None
        if not isinstance(sent, dict) or not all(isinstance(v, str) for v in sent.values()):
            raise VerificationError("the header ce-accedeheaders is not a JSON object of strings")
        return Message(id_, topic, key, sent, bytes(body))

    def _signatures(self, signed: bytes) -> list[bytes]:
        return [b"v1," + base64.b64encode(hmac.digest(key, signed, "sha256")) for key in self._keys]


def _key(secret: str, number: int) -> bytes:
    try:
        encoded = secret.strip().removeprefix("whsec_")
        key = base64.b64decode(encoded + "=" * (-len(encoded) % 4), validate=True)
    except ValueError, TypeError, AttributeError:
        key = b""
    if len(key) < _MIN_SECRET_BYTES:
        raise ValueError(
            f"secret {number} is not whsec_ and the base64 of at least {_MIN_SECRET_BYTES} bytes; "
            "copy it from the callback credentials file"
        )
    return key


def _lowercase(headers: Headers) -> dict[str, str]:
    return {name.lower(): value for name, value in headers.items()}


def _required(headers: dict[str, str], name: str) -> str:
    if not headers.get(name):
        raise VerificationError(
            f"the request has no header {name}; the coordinator signs only requests to the URLs "
            "in its callback credentials file"
            if name.startswith("webhook-")
            else f"the request has no header {name}, so it is not a message"
        )
    return headers[name]
