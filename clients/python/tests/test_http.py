"""The middleware for incoming requests, on real servers, and the hooks for outgoing ones."""

import asyncio
import contextvars
import inspect
import io
import itertools
import threading
from contextlib import closing, suppress
from functools import partial
from http.client import HTTPConnection
from wsgiref.util import FileWrapper

import aiohttp
import httpx
import psycopg
import pytest
import requests
from django_project import asgi_app, wsgi_app, xid_stream
from requests.adapters import HTTPAdapter, Retry
from starlette.applications import Starlette
from starlette.middleware import Middleware
from starlette.responses import StreamingResponse
from starlette.routing import Route
from support import (
    OTHER_XID,
    XID,
    asgi_server,
    ended,
    http_server,
    proof,
    rolled_back,
    run_late,
    wsgi_server,
)

import accede.aiohttp
import accede.asgi
import accede.httpx
import accede.requests
import accede.wsgi
from accede._context.scope import current_scope

HEADER, DEADLINE = "x-accede-xid", "x-accede-deadline-ms"


def confirming(headers):
    """What a called service's middleware adds to its response."""
    echoed = {"x-accede-joined": headers[HEADER], "x-accede-call": headers["x-accede-call"]}
    return {name: value for name, value in echoed.items() if value}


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
        connection.putheader("x-accede-proof", proof(XID))
        connection.endheaders()
        response = connection.getresponse()
        joined = XID if headers and response.status == 200 else None
        assert response.getheader("x-accede-joined") == joined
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


def test_an_xid_without_its_proof_is_refused(call):
    with accede.transaction("victim") as xid:
        status, text = call([(HEADER, xid)])
    assert status == 400
    assert "x-accede-proof" in text


def respond(app, **environ):
    environ = {"REQUEST_METHOD": "POST", "HTTP_X_ACCEDE_PROOF": proof(XID), **environ}
    return accede.wsgi.XidMiddleware(app)(environ, lambda *_: None)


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
                start_response("200 OK", [("Content-Type", "text/event-stream")])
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
        arrived = {name: headers.get_all(name) for name in (HEADER, DEADLINE, "tx_xid")}
        return 200, confirming(headers), arrived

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


@pytest.fixture(scope="module")
def peer():
    """Responds with the status in its path. `/flaky` fails every other time."""
    flaky = itertools.cycle([500, 200])

    def respond(path, headers, body):
        name = path[1:].partition("?")[0]
        if name == "hangs-up":
            return None
        if name == "cut":
            return 200, {**confirming(headers), "content-length": 99, "connection": "close"}, ""
        if name == "marked":
            return 404, {"x-accede-rollback-only": "1"}, ""
        if name in ("joined", "flaky"):
            return next(flaky) if name == "flaky" else 200, confirming(headers), ""
        if name == "other":
            return 200, {**confirming(headers), "x-accede-joined": XID}, ""
        if name == "moved":
            return 307, {"location": "/409"}, ""
        return int(name), {}, ""

    with http_server(respond) as url:
        yield url


def with_requests(url, stream=False, strict=True):
    with accede.requests.install(requests.Session(), strict=strict, allow=[404]) as session:
        session.trust_env = False
        retry = Retry(1, allowed_methods=None, status_forcelist=[500])
        session.mount("http://", HTTPAdapter(max_retries=retry if "flaky" in url else 0))
        return session.post(url, stream=stream).content


def with_httpx(url, strict=True):
    client = httpx.Client(trust_env=False, follow_redirects=True)
    with (
        accede.httpx.install(client, strict=strict, allow=[404]),
        client.stream("POST", url) as got,
    ):
        got.read()


async def with_async_httpx(url, strict=True):
    client = httpx.AsyncClient(trust_env=False, follow_redirects=True)
    async with accede.httpx.install(client, strict=strict, allow=[404]):
        await client.post(url)


async def with_aiohttp(url, strict=True):
    session = accede.aiohttp.install(
        aiohttp.ClientSession(raise_for_status=True), strict=strict, allow=[404]
    )
    async with session, session.post(url) as response:
        await response.read()


def complete(result):
    if inspect.iscoroutine(result):
        asyncio.run(result)


def swallow(post, url, **options):
    with suppress(Exception):
        complete(post(url, **options))


STRICT = [
    with_requests,
    partial(with_requests, stream=True),
    with_httpx,
    with_async_httpx,
    with_aiohttp,
]


@pytest.mark.parametrize("post", STRICT)
def test_a_strict_client_prevents_the_commit_after_a_failure(post, peer):
    with accede.transaction("test"):
        swallow(post, f"{peer}/joined")
        swallow(post, f"{peer}/404")
    for path, reason in [
        ("409", "409"),
        ("moved", "409"),
        ("hangs-up", "failed"),
        ("cut", "failed"),
    ]:
        with (
            pytest.raises(accede.RolledBackError, match=reason) as raised,
            accede.transaction("test"),
        ):
            swallow(post, f"{peer.replace('//', '//ann:hunter@')}/{path}?key=hunter")
        assert f"POST {peer}/" in raised.value.detail
        assert "hunter" not in raised.value.detail


@pytest.mark.parametrize("post", STRICT)
def test_a_success_must_confirm_the_xid(post, peer):
    with accede.transaction("test"):
        complete(post(f"{peer}/joined"))
        swallow(post, f"{peer}/404")
    for path in ("200", "other"):
        with (
            pytest.raises(accede.RolledBackError, match="without confirming"),
            accede.transaction("test"),
            pytest.raises(accede.UsageError, match="middleware"),
        ):
            complete(post(f"{peer}/{path}"))


@pytest.mark.parametrize("post", [with_requests, with_httpx, with_aiohttp])
def test_retry_does_not_repeat_a_lenient_call(post, peer):
    def attempt():
        complete(post(f"{peer}/200", strict=False))
        raise psycopg.errors.SerializationFailure

    with (
        pytest.raises(accede.RolledBackError, match="cannot repeat the call"),
        accede.transaction("test"),
        pytest.raises(psycopg.errors.SerializationFailure),
    ):
        accede.retry(attempt)


def test_refuses_a_stream_that_is_not_read():
    def app(environ, start_response):
        start_response("200 OK", [])
        yield bytes(2 << 20)

    def by_requests(url, reads):
        with accede.requests.install(requests.Session()) as session:
            session.trust_env = False
            with session.post(url, stream=True) as response:
                return reads and response.content

    def by_httpx(url, reads):
        client = accede.httpx.install(httpx.Client(trust_env=False))
        with client, client.stream("POST", url) as response:
            return reads and response.read()

    async def by_aiohttp(url, reads):
        session = accede.aiohttp.install(aiohttp.ClientSession())
        async with session, session.post(url) as response:
            return reads and await response.read()

    with wsgi_server(accede.wsgi.XidMiddleware(app)) as url:
        for post in (by_requests, by_httpx, by_aiohttp):
            with accede.transaction("test"):
                complete(post(url, reads=True))
            refused = pytest.raises(accede.RolledBackError, match="not read")
            with refused, accede.transaction("test"):
                complete(post(url, reads=False))


def test_a_failure_that_urllib3_retries_still_counts(peer):
    with pytest.raises(accede.RolledBackError, match="500"), accede.transaction("test"):
        with_requests(f"{peer}/flaky")


@pytest.mark.parametrize("post", [with_async_httpx, with_aiohttp])
@pytest.mark.parametrize(("cancels", "reason"), [(True, "Cancelled"), (False, "still running")])
def test_an_unfinished_call_prevents_the_commit(post, cancels, reason):
    arrived, done = threading.Event(), threading.Event()

    def respond(*request):
        arrived.set()
        done.wait(60)

    @accede.transaction("test")
    async def main(url):
        call = asyncio.create_task(post(url))
        await asyncio.to_thread(arrived.wait, 60)
        if cancels:
            call.cancel()
            await asyncio.wait([call])

    with http_server(respond) as url:
        with pytest.raises(accede.RolledBackError, match=reason):
            asyncio.run(main(url))
        done.set()


@pytest.mark.parametrize("post", STRICT)
@pytest.mark.parametrize("strict", [True, False])
def test_every_client_heeds_a_rollback_only_response(post, strict, peer):
    with pytest.raises(accede.RolledBackError, match="rollback-only"), accede.transaction("test"):
        swallow(post, f"{peer}/marked", strict=strict)
    with accede.transaction("test"):
        swallow(post, f"{peer}/409", strict=False)


@pytest.fixture
def recorder():
    """A server's URL, and the headers of the requests that it has got."""

    def respond(path, headers, body):
        arrived.append(headers)
        return 200, confirming(headers), ""

    arrived = []
    with http_server(respond) as url:
        yield url, arrived


@pytest.mark.parametrize("post", STRICT)
def test_a_late_call_follows_the_decision(post, recorder):
    url, arrived = recorder
    for strict in (True, False):
        run_late(lambda strict=strict: complete(post(url, strict=strict)), commits=True)
    with pytest.raises(accede.UsageError, match="rolled back"):
        run_late(lambda: complete(post(url)), commits=False)
    run_late(lambda: complete(post(url, strict=False)), commits=False)
    assert [HEADER in headers for headers in arrived] == [False, False, True]
    assert not any("x-accede-context" in headers for headers in arrived)


def test_a_finished_scope_may_still_read():
    transport = httpx.MockTransport(lambda request: httpx.Response(200))
    client = accede.httpx.install(httpx.Client(transport=transport))
    with rolled_back():
        leaked = contextvars.copy_context()
    assert leaked.run(client.get, "http://127.0.0.1").status_code == 200


@pytest.mark.parametrize("post", STRICT)
def test_a_strict_client_says_that_it_has_no_context(post, recorder):
    url, arrived = recorder
    complete(post(url))
    complete(post(url, strict=False))
    for block in (accede.local(), accede.use_xid(None), accede.use_xid(XID)):
        with block:
            complete(post(url))
    assert [headers["x-accede-context"] for headers in arrived] == ["none", None, None, None, None]


def test_replacing_the_event_hooks_of_httpx_keeps_the_xid(recorder, peer):
    url, arrived = recorder
    client = accede.httpx.install(httpx.Client(trust_env=False), allow=[404])
    with client, accede.transaction("test") as xid:
        client.event_hooks["request"] = []
        client.post(url)
        client.event_hooks = {"response": [httpx.Response.raise_for_status]}
        client.post(url)
        swallow(client.post, f"{peer}/404")
    assert [headers[HEADER] for headers in arrived] == [xid, xid]


def test_replacing_the_hooks_of_other_clients_keeps_the_xid(recorder):
    async def post_with_aiohttp():
        shared = [aiohttp.TraceConfig()]
        async with accede.aiohttp.install(aiohttp.ClientSession(trace_configs=shared)) as session:
            assert len(shared) == 1
            session.trace_configs.clear()
            await session.post(url)

    url, arrived = recorder
    with accede.use_xid(XID), accede.requests.install(requests.Session()) as session:
        session.trust_env, session.hooks, session.headers = False, {}, {}
        session.mount("http://", HTTPAdapter())
        session.post(url)
        asyncio.run(post_with_aiohttp())
    assert [headers[HEADER] for headers in arrived] == [XID, XID]


@pytest.mark.parametrize("post", STRICT)
def test_a_lenient_call_counts_as_a_write_until_its_response_denies_that(post):
    def respond(*request):
        in_flight.append(scope.may_have_written)
        return 200, {"x-accede-written": "0"}, {}

    with http_server(respond) as url, accede.transaction("test"):
        scope, in_flight = current_scope(), []
        swallow(post, url, strict=False)
    assert (in_flight, scope.may_have_written) == ([True], False)
