"""A call runs once: the header `x-accede-call` in each client and each server."""

import asyncio
import json
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, closing, suppress

import aiohttp
import django_project
import grpc
import httpx
import pytest
import requests
from django.http import HttpResponse
from grpc import aio
from requests.adapters import HTTPAdapter, Retry
from starlette.responses import Response
from support import XID, asgi_server, connect, http_server, insert, joining, unique, wsgi_server

import accede.aiohttp
import accede.asgi
import accede.grpc
import accede.httpx
import accede.requests
import accede.wsgi
from accede._calls import permits
from accede._calls.headers import onward_call_id
from accede._context.scope import current_scope

CALL, JOINED, MARK = "x-accede-call", "x-accede-joined", "x-accede-rollback-only"
WRITTEN = "x-accede-written"
OPTIONS = [("grpc.enable_http_proxy", 0)]
script = []
"""What the next handlers do."""


def write():
    with connect() as connection:
        connection.execute(insert(unique()))


def fail():
    raise RuntimeError("asked to fail")


def wsgi(environ, start_response):
    script.pop(0)()
    start_response("200 OK", [])
    return []


async def asgi(*connection):
    script.pop(0)()
    await Response()(*connection)


django_project.SCRIPTS["repeated"] = lambda: script.pop(0)() or HttpResponse()
SERVERS = {
    "wsgi": lambda: wsgi_server(accede.wsgi.XidMiddleware(accede.wsgi.XidMiddleware(wsgi))),
    "asgi": lambda: asgi_server(accede.asgi.XidMiddleware(accede.asgi.XidMiddleware(asgi))),
    "django-wsgi": lambda: wsgi_server(django_project.wsgi_app()),
    "django-asgi": lambda: asgi_server(django_project.asgi_app()),
    "django-in-asgi": lambda: asgi_server(accede.asgi.XidMiddleware(django_project.asgi_app())),
}


@asynccontextmanager
async def grpc_server(kind):
    """Gives the address of a server with two layers of the interceptor."""

    def respond(request, context):
        seen = [value for name, value in context.invocation_metadata() if name == CALL]
        return script.pop(0)() or ",".join(seen).encode()

    async def respond_async(request, context):
        return respond(request, context)

    def stream(request, context):
        yield respond(request, context)

    handler = grpc.unary_unary_rpc_method_handler(respond_async if kind == "aio" else respond)
    if kind == "stream":
        handler = grpc.unary_stream_rpc_method_handler(stream)
    handlers = [grpc.method_handlers_generic_handler("test", {"run": handler})]
    if kind == "aio":
        server = aio.server(None, handlers, [accede.grpc.AioServerInterceptor()] * 2)
    else:
        server = grpc.server(ThreadPoolExecutor(2), handlers, [accede.grpc.ServerInterceptor()] * 2)
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start() if kind == "aio" else server.start()
    try:
        yield f"127.0.0.1:{port}"
    finally:
        await server.stop(None) if kind == "aio" else server.stop(None).wait()


@pytest.fixture(scope="module", params=[*SERVERS, "sync", "stream", "aio"])
def send(request):
    """`send(xid, call_id)` returns the status, as HTTP has it, and the headers."""

    def over_http(xid, call_id):
        headers = {**joining(xid), CALL: call_id, "connection": "close"}
        response = client.post(f"{url}/scripted/repeated?{unique()}", headers=headers)
        return response.status_code, response.headers

    async def over_grpc(xid, call_id):
        async with grpc_server(request.param) as address:
            return await asyncio.to_thread(call, address, [*joining(xid).items(), (CALL, call_id)])

    def call(address, metadata):
        with grpc.insecure_channel(address, OPTIONS) as channel:
            responses = channel.unary_stream("/test/run")(b"", metadata=metadata)
            with suppress(grpc.RpcError):
                list(responses)
        statuses = {"OK": 200, "INVALID_ARGUMENT": 400, "ABORTED": 424, "UNKNOWN": 500}
        headers = (*responses.initial_metadata(), *responses.trailing_metadata())
        return statuses[responses.code().name], dict(headers)

    if request.param in SERVERS:
        with SERVERS[request.param]() as url, httpx.Client(trust_env=False, timeout=60) as client:
            yield over_http
    else:
        with closing(asyncio.new_event_loop()) as loop:
            yield lambda *ids: loop.run_until_complete(over_grpc(*ids))


def test_a_call_is_repeated_only_until_it_has_written(send, caplog):
    xid = accede.Coordinator().begin("caller")
    script[:] = lambda: None, fail, lambda: accede.safe_to_repeat() or write(), write, fail
    assert [send(xid, "a")[0] for _ in range(3)] == [200, 500, 200]
    status, headers = send(xid, "a")
    assert (status, headers[JOINED], headers[CALL]) == (200, xid, "a")
    status, headers = send(xid, "a")
    assert (status, headers[MARK], script) == (424, "1", [fail])
    assert f"did not run in transaction {xid}" in caplog.text
    assert accede.outcome(xid) is accede.Outcome.ROLLED_BACK


@pytest.mark.parametrize("kind", ["wsgi", "asgi", "django"])
def test_a_request_that_is_passed_on_runs_once_in_each_service(kind, monkeypatch):
    def post(url, call_id):
        headers = {**joining(xid), CALL: call_id}
        return httpx.post(f"{url}/scripted/passing", headers=headers, trust_env=False)

    def pass_on(call_id):
        response = post(last, call_id)
        return response.status_code, {it: response.headers[it] for it in (CALL, WRITTEN)}

    def pass_on_wsgi(environ, start_response):
        status, headers = pass_on(environ["HTTP_X_ACCEDE_CALL"])
        start_response(f"{status} Passed", list(headers.items()))
        return []

    async def pass_on_asgi(request, *channels):
        call_id = dict(request["headers"])[CALL.encode()].decode()
        await Response(None, *pass_on(call_id))(request, *channels)

    def pass_on_django(handler, request):
        status, headers = pass_on(request.headers[CALL])
        return HttpResponse(status=status, headers=headers)

    monkeypatch.setattr("django.core.handlers.base.BaseHandler._get_response", pass_on_django)
    servers = {
        "wsgi": lambda: wsgi_server(accede.wsgi.XidMiddleware(pass_on_wsgi)),
        "asgi": lambda: asgi_server(accede.asgi.XidMiddleware(pass_on_asgi)),
        "django": SERVERS["django-wsgi"],
    }
    xid, script[:] = accede.Coordinator().begin("caller"), [write]
    with SERVERS["wsgi"]() as last, servers[kind]() as first:
        for status in (200, 424):
            response = post(first, "a")
            seen = response.status_code, response.headers[CALL], response.headers[WRITTEN]
            assert seen == (status, "a", "1")
    assert not script


@pytest.mark.parametrize("kind", ["sync", "aio"])
def test_a_grpc_handler_sees_an_id_that_it_can_pass_on(kind):
    async def main():
        async with grpc_server(kind) as address, aio.insecure_channel(address, OPTIONS) as channel:
            call = channel.unary_unary("/test/run")
            onward = (await call(b"", metadata=[*joining(xid).items(), (CALL, "a")])).decode()
            await call(b"", metadata=[*joining(xid).items(), (CALL, onward)])

    xid, script[:] = accede.Coordinator().begin("caller"), [write, write]
    asyncio.run(main())
    accede.Coordinator().roll_back(xid, "done")


def test_a_refusal_does_not_hide_the_error_of_a_grpc_handler(monkeypatch, caplog):
    async def main():
        async with grpc_server("aio") as address, aio.insecure_channel(address, OPTIONS) as channel:
            metadata = [*joining(accede.Coordinator().begin("caller")).items(), (CALL, "a")]
            return await channel.unary_unary("/test/run")(b"", metadata=metadata).code()

    monkeypatch.setattr("accede._calls.response.Verdict._roll_back", lambda *_: "unconfirmed")
    script[:] = [lambda: write() or fail()]
    assert asyncio.run(main()) is grpc.StatusCode.ABORTED
    assert "asked to fail" in caplog.text


def test_an_invalid_id_is_a_bad_request(send):
    assert [send(XID, it)[0] for it in ("", "a b", "a" * 65, "a,b")] == [400] * 4


def test_a_request_that_may_still_write_is_not_released(monkeypatch):
    async def app(*request):
        if script.pop(0)() != "no response":
            await Response()(*request)

    async def ignore(message):
        pass

    def leave_open():
        accede.safe_to_repeat()
        connection.execute(insert(unique()))

    def cancel():
        raise asyncio.CancelledError

    releases = []
    monkeypatch.setattr(permits, "_releases", releases.append)
    with connect() as connection:
        for step in (leave_open, cancel, lambda: "no response"):
            script[:], xid = [step], accede.Coordinator().begin("caller")
            headers = httpx.Headers({**joining(xid), CALL: "a", "x-accede-deadline-ms": "0"}).raw
            request = {"type": "http", "method": "POST", "headers": headers}
            with suppress(asyncio.CancelledError):
                asyncio.run(accede.asgi.XidMiddleware(app)(request, None, ignore))
            connection.rollback()
            accede.Coordinator().roll_back(xid, "test")
            assert (script, releases) == ([], [])


def with_requests(method, url, headers):
    with accede.requests.install(requests.Session()) as session:
        session.trust_env = False
        prepared = requests.Request(method, url, headers).prepare()
        for _ in range(2):
            prepared = session.send(prepared).history[0].request


def with_httpx(method, url, headers):
    with accede.httpx.install(httpx.Client(trust_env=False, follow_redirects=True)) as client:
        prepared = httpx.Request(method, url, headers=headers)
        for _ in range(2):
            client.send(prepared)


def with_async_httpx(method, url, headers):
    async def main():
        client = httpx.AsyncClient(trust_env=False, follow_redirects=True)
        async with accede.httpx.install(client):
            prepared = httpx.Request(method, url, headers=headers)
            await asyncio.gather(client.send(prepared), client.send(prepared))

    asyncio.run(main())


def with_aiohttp(method, url, headers):
    async def main():
        async with accede.aiohttp.install(aiohttp.ClientSession()) as session:
            for _ in range(2):
                async with session.request(method, url, headers=headers) as response:
                    await response.read()

    asyncio.run(main())


TWICE = [with_requests, with_httpx, with_async_httpx, with_aiohttp]
"""Each sends the same request twice."""


@pytest.fixture(scope="module")
def redirecting():
    """`/303` and `/307` redirect. Gives the URL, and the ids of the requests."""

    def app(environ, start_response):
        ids.append(environ.get("HTTP_X_ACCEDE_CALL"))
        # A POST that has done nothing must not be redirected to a GET.
        current_scope().has_written = environ["PATH_INFO"] == "/303"
        start_response(f"{environ['PATH_INFO'][1:]} Status", [("Location", "/200")])
        return [b"done"]

    ids = []
    with wsgi_server(accede.wsgi.XidMiddleware(app)) as url:
        yield url, ids


@pytest.mark.parametrize("twice", TWICE)
def test_each_call_has_its_own_id(twice, redirecting):
    def ids_of(method, status):
        ids.clear()
        with accede.transaction("test"):
            twice(method, f"{url}/{status}", {CALL: "forwarded"})
        return ids

    url, ids = redirecting
    assert len(set(ids_of("GET", 307))) == 4
    for status in (303, 307):
        assert [ids.count(it) for it in ids_of("POST", status)] == [2] * 4
        assert all(re.fullmatch("[0-9a-f]{16}", it) for it in ids)


@pytest.mark.parametrize("twice", TWICE)
def test_a_success_must_echo_the_id(twice):
    def respond(path, headers, body):
        if path != "/new":
            return 307, {"location": "/new"}, ""
        return 200, {JOINED: headers["x-accede-xid"], CALL: echo.format(headers[CALL])}, ""

    with http_server(respond) as url:
        echo = "other, {}"
        with accede.transaction("test"):
            twice("POST", url, {})
        echo = "other"
        with (
            pytest.raises(accede.RolledBackError, match="upgrade the called service"),
            accede.transaction("test"),
            pytest.raises(accede.UsageError, match=CALL),
        ):
            twice("POST", url, {})


def test_the_hidden_retries_of_urllib3_and_aiohttp_repeat_the_id():
    def respond(path, headers, body):
        ids.append(headers[CALL])
        return None if len(ids) % 3 == 2 else (200, {}, "")

    async def put_twice():
        async with accede.aiohttp.install(aiohttp.ClientSession(), strict=False) as session:
            for _ in range(2):
                async with session.put(url) as response:
                    await response.read()

    ids, session = [], accede.requests.install(requests.Session(), strict=False)
    session.trust_env = False
    session.mount("http://", HTTPAdapter(max_retries=Retry(1)))
    with http_server(respond) as url, session, accede.use_xid(XID):
        session.put(url)
        session.put(url)
        asyncio.run(put_twice())
    assert [ids.count(it) for it in ids] == [1, 2, 2] * 2


@pytest.mark.parametrize("kind", ["sync", "stream", "aio"])
def test_a_retry_policy_repeats_a_grpc_call_that_had_no_effect(kind):
    policy = {"maxAttempts": 2, "initialBackoff": "0.01s", "maxBackoff": "0.01s"}
    policy |= {"backoffMultiplier": 1, "retryableStatusCodes": ["UNKNOWN"]}
    config = {"methodConfig": [{"name": [{}], "retryPolicy": policy}]}
    options = [*OPTIONS, ("grpc.service_config", json.dumps(config))]

    @accede.transaction("test")
    def call(address):
        with accede.grpc.install(grpc.insecure_channel(address, options)) as channel:
            list(channel.unary_stream("/test/run")(b""))

    async def main():
        async with grpc_server(kind) as address:
            await asyncio.to_thread(call, address)

    script[:] = fail, write
    asyncio.run(main())
    assert not script


def test_a_grpc_success_may_confirm_in_its_trailers():
    def handle(request, context):
        sent = dict(context.invocation_metadata())
        confirmation = [("x-accede-joined", sent["x-accede-xid"]), (CALL, sent[CALL])]
        context.set_trailing_metadata(confirmation)
        return b"ok"

    methods = {"run": grpc.unary_unary_rpc_method_handler(handle)}
    server = grpc.server(
        ThreadPoolExecutor(1), [grpc.method_handlers_generic_handler("test", methods)]
    )
    address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
    server.start()
    try:
        channel = accede.grpc.install(grpc.insecure_channel(address, OPTIONS))
        with channel, accede.transaction("test"):
            assert channel.unary_unary("/test/run")(b"") == b"ok"
    finally:
        server.stop(None)


@pytest.mark.parametrize("kind", ["sync", "aio"])
def test_grpc_clients_send_an_id_above_their_retries_and_need_its_echo(kind, monkeypatch):
    policy = {"maxAttempts": 2, "initialBackoff": "0.01s", "maxBackoff": "0.01s"}
    policy |= {"backoffMultiplier": 1, "retryableStatusCodes": ["UNKNOWN"]}
    config = {"methodConfig": [{"name": [{}], "retryPolicy": policy}]}
    options, stale = [*OPTIONS, ("grpc.service_config", json.dumps(config))], [(CALL, "forwarded")]

    async def call(address, *steps):
        script[:] = steps
        if kind == "sync":
            with accede.grpc.install(grpc.insecure_channel(address, options)) as channel:
                return channel.unary_unary("/test/run")(b"", metadata=stale).decode()
        interceptors = accede.grpc.aio_client_interceptors()
        async with aio.insecure_channel(address, options, interceptors=interceptors) as channel:
            return (await channel.unary_unary("/test/run")(b"", metadata=stale)).decode()

    def fail_once():
        failed.append(current_scope().call_id)
        fail()

    async def main():
        async with grpc_server("sync") as address:
            async with accede.transaction("test"):
                first = await call(address, write)
                second = await call(address, fail_once, write)
            assert re.fullmatch("[0-9a-f]{16}", first)
            assert list(map(onward_call_id, failed)) == [second] != [first]
            monkeypatch.setattr("accede.grpc._server.confirmation", lambda it: [(JOINED, it.xid)])
            with pytest.raises(accede.UsageError, match="upgrade the called service"):
                await accede.transaction("test")(call)(address, write)

    failed = []
    asyncio.run(main())
