"""The middleware for incoming requests, on real servers, and the hooks for outgoing ones."""

import asyncio
import io
from contextlib import closing
from http.client import HTTPConnection
from wsgiref.util import FileWrapper

import httpx
import pytest
import requests
from django_project import asgi_app, wsgi_app, xid_stream
from starlette.applications import Starlette
from starlette.middleware import Middleware
from starlette.responses import StreamingResponse
from starlette.routing import Route
from support import OTHER_XID, XID, asgi_server, ended, http_server, wsgi_server

import accede.asgi
import accede.httpx
import accede.requests
import accede.wsgi

HEADER, DEADLINE = "x-accede-xid", "x-accede-deadline-ms"


def plain_wsgi_app(environ, start_response):
    start_response("200 OK", [])
    return xid_stream()


def starlette_app():
    route = Route("/xid", lambda request: StreamingResponse(xid_stream()), methods=["GET", "POST"])
    return Starlette(
        routes=[route], middleware=[Middleware(accede.asgi.XidMiddleware, strict=True)]
    )


SERVERS = {
    "wsgi": lambda: wsgi_server(accede.wsgi.XidMiddleware(plain_wsgi_app, strict=True)),
    "asgi": lambda: asgi_server(starlette_app()),
    "django-wsgi": lambda: wsgi_server(wsgi_app(ACCEDE_STRICT=True)),
    "django-asgi": lambda: asgi_server(asgi_app(ACCEDE_STRICT=True)),
}


@pytest.fixture(scope="module", params=SERVERS)
def call(request):
    """All calls share one connection where the server allows it, so that a leak would show."""

    def call(headers, method="POST"):
        connection.putrequest(method, "/xid")
        for name, value in headers:
            connection.putheader(name, value)
        connection.endheaders()
        response = connection.getresponse()
        return response.status, response.read().decode()

    with SERVERS[request.param]() as url, closing(HTTPConnection(url[7:])) as connection:
        yield call


@pytest.mark.parametrize(
    "headers",
    [
        [(HEADER, XID)],
        [("X-Accede-XID", XID.upper()), (DEADLINE, "500")],
        [(HEADER, XID), (HEADER, XID)],
        [(HEADER, f"0.0.0.0:0:{int(XID, 16)}")],
    ],
)
def test_handler_and_streaming_body_run_under_the_xid(call, headers):
    assert call(headers) == (200, f"{XID} {XID}")
    assert call([], "GET") == (200, "None None")


@pytest.mark.parametrize(
    ("headers", "problem"),
    [
        ([], "requires a transaction"),
        ([(HEADER, "")], "16 hex digits"),
        ([(HEADER, XID[1:])], "16 hex digits"),
        ([(HEADER, "0" * 16)], "16 hex digits"),
        ([(HEADER, "f" * 16)], "16 hex digits"),
        ([(HEADER, "0x0c1f40a2e00001")], "16 hex digits"),
        ([(HEADER, f"{XID}'; SELECT '")], "16 hex digits"),
        ([(HEADER, "\xe9" * 16)], "16 hex digits"),
        ([(HEADER, XID), (HEADER, OTHER_XID)], "two transactions"),
        ([(HEADER, XID), (DEADLINE, "-1")], "milliseconds"),
    ],
)
def test_invalid_headers_are_refused(call, headers, problem):
    status, text = call(headers)
    assert status == 400
    assert problem in text


def respond(app, **environ):
    return accede.wsgi.XidMiddleware(app)({"REQUEST_METHOD": "POST", **environ}, lambda *_: None)


def test_the_seata_header():
    seata = f"0.0.0.0:0:{int(XID, 16)}"
    assert b"".join(respond(plain_wsgi_app, HTTP_TX_XID=seata)).decode() == f"{XID} {XID}"
    conflict = respond(plain_wsgi_app, HTTP_TX_XID=seata, HTTP_X_ACCEDE_XID=OTHER_XID)
    assert b"two transactions" in b"".join(conflict)


def test_bodies_that_one_thread_serves_in_turns_keep_their_transactions():
    at_close = []

    def app(environ, start_response):
        try:
            with accede.transaction("stream"):
                while True:
                    yield accede.current_xid()
        finally:
            at_close.append(accede.current_xid())

    bodies = [respond(app, HTTP_X_ACCEDE_XID=XID), respond(app)]
    joined, own = map(iter, bodies)
    own_xid = next(own)
    assert [next(joined), next(own), accede.current_xid()] == [XID, own_xid, None]
    for body in bodies:
        body.close()
    assert at_close == [XID, None]
    assert ended(own_xid) == ("ROLLED_BACK", "GeneratorExit")


def test_the_server_still_recognizes_a_file():
    file = FileWrapper(io.BytesIO())
    assert respond(lambda *_: file, **{"wsgi.file_wrapper": FileWrapper}) is file


@pytest.fixture(params=["requests", "httpx", "httpx-async"])
def send(request):
    """Sends the same prepared request each time, through a redirect, and returns what arrived."""

    def echo(path, headers, body):
        if path == "/old":
            return 307, {"location": "/new"}, ""
        return 200, {}, {name: headers.get_all(name) for name in (HEADER, DEADLINE, "tx_xid")}

    async def send_async():
        async with accede.httpx.install(httpx.AsyncClient(**options)) as client:
            return (await client.send(prepared)).json()

    options = {"follow_redirects": True, "trust_env": False}
    with http_server(echo) as url:
        prepared = httpx.Request("POST", f"{url}/old", headers={"tx_xid": OTHER_XID})
        if request.param == "httpx-async":
            yield lambda: asyncio.run(send_async())
            return
        if request.param == "httpx":
            client = accede.httpx.install(httpx.Client(**options))
        else:
            client = accede.requests.install(requests.Session())
            client.trust_env = False
            prepared = requests.Request("POST", f"{url}/old", {"tx_xid": OTHER_XID}).prepare()
        with client:
            yield lambda: client.send(prepared).json()


def test_outgoing_requests_carry_the_current_transaction(send):
    with accede.transaction("test", timeout=100) as xid:
        arrived = send()
    assert (arrived[HEADER], arrived["tx_xid"]) == ([xid], None)
    assert 1000 < int(arrived[DEADLINE][0]) <= 100_000
    with accede.use_xid(XID):
        assert send() == {HEADER: [XID], DEADLINE: None, "tx_xid": None}
    assert send()[HEADER] is None
