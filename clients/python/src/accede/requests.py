"""Sends the current transaction with the requests of a `requests.Session`."""

from __future__ import annotations

from typing import Any, TypeVar

from requests import PreparedRequest, Response, Session

from ._headers import write_headers

__all__ = ["install"]

_Session = TypeVar("_Session", bound=Session)


def install(session: _Session) -> _Session:
    """Hooks a session, which any number of transactions can then share. Returns the session."""
    send = session.send

    def send_with_xid(request: PreparedRequest, **options: Any) -> Response:
        # A copy, because the caller may send its request again outside the transaction.
        request = request.copy()
        write_headers(request.headers)
        return send(request, **options)

    session.send = send_with_xid  # type: ignore[method-assign,assignment,unused-ignore]
    return session
