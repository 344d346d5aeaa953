"""JSON calls to one member of the coordinator's cluster."""

import ipaddress
import json
import os
import time
from collections import deque
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import Any
from urllib.parse import urlsplit

from .._context.scope import OUTSIDE, entered
from .credentials import Credentials, CredentialsError
from .process import describe_process

_PASSING_REFUSALS = (
    "OVERLOADED",
    "LIMIT_REACHED",
    "NOT_LEADER",
    "SHUTTING_DOWN",
    "UNKNOWN_OUTCOME",
)
_MAX_IDLE_CONNECTIONS = 16
# Firewalls drop idle connections silently, and a call on one would wait for its whole timeout.
_MAX_IDLE_SECONDS = 30
# The results of the largest saga take 1.4 MB.
_MAX_RESPONSE_BYTES = 2 << 20
# A field of each method's response, if that is not `xid`.
_FIELDS = {
    "Actions/Add": "branch",
    "Actions/End": "rolled_back",
    "Calls/CheckProof": "accepted",
    "Calls/Start": "granted",
    "Calls/Release": "released",
    "Keys/Claim": "state",
    "Locks/Take": "lock",
    "Locks/Renew": "lock",
    "Pools/Report": "contended",
}


class CallError(Exception):
    """A call got no useful response. `passing` says whether a retry may help."""

    def __init__(self, reason: str, passing: bool, refusal: str | None = None) -> None:
        super().__init__(reason)
        self.passing, self.refusal = passing, refusal
        self.is_unknown_xid = refusal in ("NOT_BEGUN", "FORGOTTEN")


class Member:
    """Keeps connections open between calls. Threads can share it, and it survives a fork.

    It uses `http.client`, which follows neither redirects nor the environment's HTTP_PROXY.
    """

    def __init__(self, address: str, credentials: Credentials) -> None:
        self._idle: deque[tuple[HTTPConnection, int, float]] = deque()
        self._credentials = credentials
        self._scheme, self._host, self._port = _parse_address(address)
        self._address = address
        has_token = credentials.token or credentials.token_file
        if has_token and self._scheme == "http" and not _is_loopback(self._host):
            raise ValueError(f"a token is not sent to {address} without TLS; use https://")

    def __del__(self) -> None:
        for connection, _, _ in self._idle:
            connection.close()

    def call(self, method: str, request: dict[str, Any], timeout: float) -> dict[str, Any]:
        """`method` is `Service/Method`, or a method of the service `Transactions`."""
        path = method if "/" in method else f"Transactions/{method}"
        try:
            status, body = self._post(f"/accede.v1.{path}", request, timeout)
        except CredentialsError as error:
            raise CallError(str(error), passing=False) from None
        except (OSError, HTTPException) as error:
            raise CallError(
                f"cannot reach the coordinator at {self._address} ({error}); "
                "check that it is running, and check ACCEDE_COORDINATOR",
                passing=True,
            ) from None
        try:
            response = json.loads(body)
        except ValueError:
            response = None
        if not isinstance(response, dict):
            response = {"message": body[:200].decode(errors="replace").strip()}
        if status == 200 and _is_response_to(method, response):
            return response
        # Any other success comes from something else, so another address may do better.
        passing = status >= 500 or status in (200, 429)
        if refusal := response.get("refusal"):
            passing = refusal in _PASSING_REFUSALS
        message = response.get("message") or "it is not a coordinator's response"
        raise CallError(
            f"{self._address} responded {refusal or status}: {message}", passing, refusal
        )

    def close_idle(self) -> None:
        while idle := self._take_idle():
            idle.close()

    def _post(self, path: str, request: dict[str, Any], timeout: float) -> tuple[int, bytes]:
        headers = {
            "content-type": "application/json",
            # A begin then shares the fsync of the transaction's first request.
            "accede-begin": "early",
            "accede-process": describe_process(),
            **self._credentials.authorization(),
        }
        connection = self._take_idle() or self._connection()
        try:
            connection.timeout = timeout
            if connection.sock:
                connection.sock.settimeout(timeout)
            # Otherwise it would count as a plain call of the current transaction.
            with entered(OUTSIDE):
                connection.request("POST", path, json.dumps(request).encode(), headers)
            response = connection.getresponse()
            body = response.read(_MAX_RESPONSE_BYTES)
        except BaseException:
            connection.close()
            # If the member has restarted, the other connections are dead too.
            self.close_idle()
            raise
        if connection.sock and response.isclosed() and len(self._idle) < _MAX_IDLE_CONNECTIONS:
            self._idle.append((connection, os.getpid(), time.monotonic()))
        else:
            connection.close()
        return response.status, body

    def _take_idle(self) -> HTTPConnection | None:
        while True:
            try:
                connection, process, since = self._idle.pop()
            except IndexError:
                return None
            # On a connection inherited by a fork, one process could read the other's XID.
            if process == os.getpid() and time.monotonic() - since < _MAX_IDLE_SECONDS:
                return connection
            connection.close()

    def _connection(self) -> HTTPConnection:
        if self._scheme == "https":
            return HTTPSConnection(self._host, self._port, context=self._credentials.tls())
        return HTTPConnection(self._host, self._port)


def _is_response_to(method: str, response: dict[str, Any]) -> bool:
    if method in _FIELDS:
        return _FIELDS[method] in response
    return not response if method == "Locks/Release" else str(response.get("xid")).isdecimal()


def _parse_address(address: str) -> tuple[str, str, int]:
    advice = "use an address such as http://127.0.0.1:7700"
    if "@" in address:
        raise ValueError(f"the coordinator's address must not contain credentials; {advice}")
    try:
        url = urlsplit(address if "://" in address else f"http://{address}")
        plain = url.path in ("", "/") and not url.query and " " not in address
        if url.scheme in ("http", "https") and url.hostname and url.port and plain:
            return url.scheme, url.hostname.encode("idna").decode(), url.port
    except ValueError:
        pass
    raise ValueError(f"{address!r} is not a coordinator's address; {advice}")


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
